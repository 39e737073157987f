"""The keys for one member's daemon: its identity, log, REST API, patronictl, watchdog and tags."""

from __future__ import annotations

from ...domain.key import Key

LEVELS = ("debug", "info", "warn", "warning", "error", "fatal", "critical")
_PEM = "PEM file"

GLOBAL = (
    Key(
        "scope", "text", None, "name of the cluster, the same for all its members", reload="restart",
        required=True, environment=True, single_line=True,
    ),
    Key(
        "name", "text", None, "name of this member, unique in the cluster", reload="restart",
        required=True, environment=True, single_line=True,
    ),
    Key(
        "site", "text", None, "data centre, zone or region of this member. A failover stays in the leader's site if "
        "that loses no WAL", reload="restart", environment=True, single_line=True,
    ),
    Key("namespace", "text", "/service", "prefix of all keys in the store", reload="restart", environment=True,
        single_line=True),
    Key(
        "journal_dir", "text", None,
        "directory of the decision journal and the flight recording; without it log.dir, or the directory that holds "
        "data_dir", reload="restart",
    ),
    Key(
        "thread_pool_size", "integer", 5, "threads that ask the other members", reload="restart",
        minimum=5, environment=True,
    ),
    Key(
        "thread_stack_size", "integer", 524288, "stack of each thread, a multiple of 64kB", reload="restart",
        minimum=65536, unit="B", environment=True,
    ),
)  # fmt: skip

LOG = (
    Key("log", "mapping", {}, "where and how the daemon logs"),
    Key("log.type", "text", "plain", "lines of text, or one JSON object a line (needs python-json-logger)",
        choices=("plain", "json"), environment=True),
    Key("log.level", "text", "INFO", "records below this level are not logged", choices=LEVELS, environment=True),
    Key("log.traceback_level", "text", "ERROR",
        "ERROR: exceptions with their traceback; DEBUG: only where the logger is at DEBUG, else one line",
        choices=("error", "debug"), environment=True),
    Key("log.format", "format", "%(asctime)s %(levelname)s: %(message)s",
        "form of a line; for JSON also a list of record fields, or of {field: name in the output}", environment=True),
    Key("log.dateformat", "text", None, "strftime format of the time; empty: ISO 8601 with milliseconds",
        environment=True),
    Key("log.static_fields", "mapping", {}, "fields added to each JSON record", environment=True, open=True),
    Key("log.max_queue_size", "integer", 1000, "records that may wait for being written; further ones are counted",
        minimum=1, environment=True),
    Key("log.dir", "text", None, "existing directory that gets patroni.log; without it stderr is used",
        environment=True),
    Key("log.file_size", "integer", 25000000, "size at which the log file is rotated", minimum=1, unit="B",
        environment=True),
    Key("log.file_num", "integer", 4, "rotated log files that are kept", minimum=0, environment=True),
    Key("log.mode", "integer", None, "permission bits of log files; without it the umask decides",
        minimum=0, maximum=511, environment=True, octal=True),
    Key("log.loggers", "mapping", {}, "level of single loggers, such as urllib3: WARNING. Patroni's names, such as "
        "patroni.ha, apply to the corresponding loggers", environment=True,
        open=True),
    Key("log.loggers.*", "text", None, "level of the logger of that name", choices=LEVELS),
    Key("log.deduplicate_heartbeat_logs", "boolean", False,
        "a heartbeat line equal to the line before it is not logged again", environment=True),
)  # fmt: skip

RESTAPI = (
    Key("restapi", "mapping", None, "the HTTP interface for load balancers, other members and patronictl",
        required=True),
    Key("restapi.listen", "address", None, "address to listen on", required=True, environment=True),
    Key("restapi.connect_address", "address", None,
        "address at which other members and patronictl reach it; without it that of listen",
        required=True, environment=True),
    Key("restapi.authentication", "mapping", {}, "login for requests that change something; without it none is needed"),
    Key("restapi.authentication.username", "text", None, "user of unsafe methods (Basic)", environment=True),
    Key("restapi.authentication.password", "text", None, "password of that user", environment=True, secret=True),
    Key("restapi.auth", "text", None, "old form of authentication: USERNAME:PASSWORD", old=True),
    Key("restapi.commands_without_authentication", "boolean", False,
        "without authentication: take parameters that run programs or load libraries from any client, not only from "
        "this machine and the members", environment=True),
    Key("restapi.certfile", "text", None, f"{_PEM} with the certificate; it turns HTTPS on", environment=True),
    Key("restapi.keyfile", "text", None, f"{_PEM} with the key, if it is not in certfile", environment=True),
    Key("restapi.keyfile_password", "text", None, "password of keyfile", environment=True, secret=True),
    Key("restapi.cafile", "text", None, f"{_PEM} with the authorities that client certificates are checked against",
        environment=True),
    Key("restapi.ciphers", "text", None, "permitted TLS ciphers, as OpenSSL writes them", environment=True),
    Key("restapi.verify_client", "text", "none", "client certificates: not asked for, needed for unsafe methods, "
        "needed for everything", choices=("none", "optional", "required"), environment=True),
    Key("restapi.allowlist", "list", None, "hosts, addresses and networks that may call unsafe methods; without it "
        "all", several=True, environment=True),
    Key("restapi.allowlist_include_members", "boolean", False, "the members' own addresses are allowed, too",
        environment=True),
    Key("restapi.http_extra_headers", "mapping", {}, "headers added to each answer", environment=True, open=True,
        single_line=True),
    Key("restapi.https_extra_headers", "mapping", {}, "headers added on top when TLS is on", environment=True,
        open=True, single_line=True),
    Key("restapi.request_queue_size", "integer", 1024,
        "connections that may wait to be accepted (the kernel caps it at net.core.somaxconn). Patroni's default is 5, "
        "which a few impatient health checkers fill", reload="restart", minimum=0, maximum=4096, environment=True),
    Key("restapi.thread_pool_size", "integer", 5, "threads for requests that take time", reload="restart",
        minimum=5, environment=True),
    Key("restapi.server_tokens", "text", "original", "content of the Server header",
        choices=("original", "minimal", "productonly"), environment=True),
)  # fmt: skip

CTL = (
    Key("ctl", "mapping", {}, "how patronictl and this daemon call the REST API of members"),
    Key("ctl.authentication", "mapping", {}, "login for the REST API; without it that of restapi"),
    Key("ctl.authentication.username", "text", None, "user for the REST API", environment=True),
    Key("ctl.authentication.password", "text", None, "password for the REST API", environment=True, secret=True),
    Key("ctl.auth", "text", None, "old form of authentication: USERNAME:PASSWORD", old=True),
    Key("ctl.insecure", "boolean", False, "certificates of members are not verified", environment=True),
    Key("ctl.cacert", "text", None, f"{_PEM} with the authorities of the members; without it restapi.cafile",
        environment=True),
    Key("ctl.certfile", "text", None, f"{_PEM} with our client certificate; without it restapi.certfile, if "
        "restapi.verify_client demands one", environment=True),
    Key("ctl.keyfile", "text", None, f"{_PEM} with its key", environment=True),
    Key("ctl.keyfile_password", "text", None, "password of keyfile", environment=True, secret=True),
)  # fmt: skip

WATCHDOG = (
    Key("watchdog", "mapping", {}, "the dead man's switch: what stops this machine's server when the daemon cannot"),
    Key("watchdog.mode", "text", "automatic",
        "off; automatic: used where the device is there; required: no leader without it",
        choices=("off", "false", "automatic", "auto", "required", "require")),
    Key("watchdog.device", "text", "/dev/watchdog", "device file"),
    Key("watchdog.safety_margin", "integer", 5,
        "seconds before the lock expires at which the watchdog acts, the default at most a quarter of ttl; "
        "-1: after half of ttl", minimum=-1),
    Key("watchdog.driver", "text", "default", "kind of device: the kernel's, or a process that ends the server",
        choices=("default", "testing", "guardian")),
)  # fmt: skip

TAGS = (
    Key("tags", "mapping", {}, "what this member is for; other tags are published as they are", open=True),
    Key("tags.nofailover", "boolean", False, "never becomes leader"),
    Key("tags.failover_priority", "integer", 1, "among equally good candidates the highest is preferred; 0 or less: "
        "never leader"),
    Key("tags.nosync", "boolean", False, "never a synchronous standby"),
    Key("tags.sync_priority", "integer", 1, "the highest is preferred as synchronous standby; 0 or less: never"),
    Key("tags.noloadbalance", "boolean", False, "GET /replica answers 503"),
    Key("tags.clonefrom", "boolean", False, "preferred as the source of copies"),
    Key("tags.nostream", "boolean", False, "follows the archive only, without a slot"),
    Key("tags.replicatefrom", "text", None, "member to stream from in place of the leader, or several in order of "
        "preference, as a list or with commas; `site` stands for any member of the own site", several=True),
)  # fmt: skip

CITUS = (
    Key("citus", "mapping", None, "this cluster is a part of a Citus database", reload="restart"),
    Key("citus.group", "integer", None, "number of the group; 0 is the coordinator", reload="restart", minimum=0,
        environment=True),
    Key("citus.database", "text", None, "database that is distributed", reload="restart", environment=True),
)  # fmt: skip

KEYS = (*GLOBAL, *LOG, *RESTAPI, *CTL, *WATCHDOG, *TAGS, *CITUS)
