"""The keys for PostgreSQL: the sections `bootstrap` and `postgresql`, and the parameters that all members share."""

from __future__ import annotations

from collections.abc import Mapping

from ...domain.key import Key

_PROGRAMS = ("pg_ctl", "initdb", "pg_controldata", "pg_basebackup", "postgres", "pg_isready", "pg_rewind")
ROLE_ATTRIBUTES = frozenset(
    no + word
    for word in ("SUPERUSER", "CREATEDB", "CREATEROLE", "INHERIT", "LOGIN", "REPLICATION", "BYPASSRLS")
    for no in ("", "NO")
)
"""The role attributes that `bootstrap.users` may grant."""
INITDB_REFUSED = ("pgdata", "nosync", "pwfile", "sync-only", "version")
"""The initdb options that only the daemon may set."""
_METHOD = (
    ("command", "text", None, "program and arguments, split as a shell would"),
    ("no_params", "boolean", False, "the daemon's own parameters are not added"),
)

BOOTSTRAP = (
    Key("bootstrap", "mapping", None, "how a new cluster is made; a member without it only joins", reload="once",
        open=True),
    Key("bootstrap.dcs", "mapping", None, "first dynamic configuration of a new cluster; later edits do nothing",
        reload="once"),
    Key("bootstrap.method", "text", "initdb", "initdb, or the name of a section of `bootstrap` with a command",
        reload="once"),
    Key("bootstrap.initdb", "options", [], "options of initdb: names, and {name: value}", reload="once"),
    Key("bootstrap.pg_hba", "list", [], "lines added to pg_hba.conf where postgresql.pg_hba is not set",
        reload="once"),
    Key("bootstrap.post_bootstrap", "text", None,
        "command run once in the new cluster; its last argument is a connection text", reload="once"),
    Key("bootstrap.post_init", "text", None, "other name of post_bootstrap", reload="once", old=True),
    Key("bootstrap.users", "mapping", {}, "roles that are made once in the new cluster", reload="once", open=True),
    Key("bootstrap.users.*", "mapping", None, "a role of that name", reload="once"),
    Key("bootstrap.users.*.password", "text", None, "password of the role", reload="once", secret=True),
    Key("bootstrap.users.*.options", "list", [], "attributes of the role, such as createdb", reload="once"),
    Key("bootstrap.*", "mapping", None, "a bootstrap method of that name", reload="once", open=True),
    *(Key(f"bootstrap.*.{n}", k, d, text, reload="once") for n, k, d, text in _METHOD),  # type: ignore[arg-type]
    Key("bootstrap.*.keep_existing_recovery_conf", "boolean", False, "recovery settings that the command made stay",
        reload="once"),
    Key("bootstrap.*.recovery_conf", "mapping", {}, "recovery settings of the first start", reload="once", open=True),
)  # fmt: skip

_CONNECTION_KEYS = (
    ("username", "name of the role"),
    ("password", "password of the role"),
    ("sslmode", "how TLS is used: disable, allow, prefer, require, verify-ca, verify-full"),
    ("sslcert", "file with the client certificate"),
    ("sslkey", "file with its key"),
    ("sslpassword", "password of sslkey (PostgreSQL 13)"),
    ("sslrootcert", "file with the authorities of the server's certificate"),
    ("sslcrl", "file with revoked certificates"),
    ("sslcrldir", "directory with revoked certificates (PostgreSQL 14)"),
    ("gssencmode", "GSSAPI encryption: disable, prefer, require (PostgreSQL 12)"),
    ("channel_binding", "SCRAM channel binding: disable, prefer, require (PostgreSQL 13)"),
    ("sslnegotiation", "how TLS begins: postgres, direct (PostgreSQL 17)"),
)
_AUTHENTICATION = (
    Key("postgresql.authentication", "mapping", None, "the roles that the daemon uses", required=True),
    *(
        key
        for role, purpose in (
            ("superuser", "the daemon's own role, made at the end of the bootstrap"),
            ("replication", "the role members replicate as"),
            ("rewind", "the role of pg_rewind (PostgreSQL 11); without it the superuser"),
        )
        for key in (
            Key(f"postgresql.authentication.{role}", "mapping", None, purpose),
            *(
                Key(f"postgresql.authentication.{role}.{name}", "text", None, text, environment=True,
                    secret="password" in name, single_line=True)
                for name, text in _CONNECTION_KEYS
            ),
        )
    ),
)  # fmt: skip

_PLACES = (
    Key("postgresql", "mapping", None, "the server", required=True, scope="both", open=True),
    Key("postgresql.listen", "address", None, "HOST[,HOST...]:PORT the server listens on; * for all addresses",
        reload="server", required=True, environment=True),
    Key("postgresql.connect_address", "address", None,
        "HOST:PORT at which clients and members reach the server; without it the first address of listen",
        environment=True),
    Key("postgresql.proxy_address", "address", None, "HOST:PORT of a pooler in front of the server, for discovery",
        environment=True),
    Key("postgresql.database", "text", "postgres", "database of the daemon's own connections", reload="restart",
        single_line=True),
    Key("postgresql.data_dir", "text", None,
        "data directory; {version} in it, and in bin_dir and config_dir, is the major version", reload="restart",
        required=True, environment=True),
    Key("postgresql.config_dir", "text", None, "directory of postgresql.conf; without it data_dir", reload="restart",
        environment=True),
    Key("postgresql.config_base_name", "text", "postgresql", "the file is <config_base_name>.conf",
        reload="restart"),
    Key("postgresql.custom_conf", "text", None, "file included in place of postgresql.base.conf", scope="both"),
    Key("postgresql.bin_dir", "text", "",
        "directory of the server's programs; empty: PATH, else the installed version that fits",
        reload="restart", environment=True),
    Key("postgresql.bin_name", "mapping", {}, "other names of the programs; a wrapper must keep the working directory",
        reload="restart"),
    *(Key(f"postgresql.bin_name.{name}", "text", name, f"name of {name}", reload="restart", environment=True)
      for name in _PROGRAMS),
    Key("postgresql.pgpass", "text", "~/pgpass", "password file that the daemon writes, mode 0600", reload="restart",
        environment=True),
    Key("postgresql.krbsrvname", "text", None, "Kerberos service name of the servers", scope="both",
        privileged=False),
    Key("postgresql.use_unix_socket", "boolean", False, "the daemon's connections go over the socket", scope="both"),
    Key("postgresql.use_unix_socket_repl", "boolean", False, "the same for replication from the same machine",
        scope="both"),
    Key("postgresql.pg_ctl_timeout", "integer", 60, "how long start, stop and restart are waited for", minimum=0,
        unit="s", scope="both"),
)  # fmt: skip

_CALLBACKS = ("on_start", "on_stop", "on_restart", "on_reload", "on_role_change")
_ROLES = ("primary", "replica", "standby_leader")
_BEHAVIOUR = (
    Key("postgresql.callbacks", "mapping", {}, "commands run at events, with the arguments action, role, scope",
        scope="both"),
    *(Key(f"postgresql.callbacks.{name}", "text", None, f"command run {name.replace('_', ' ')}", scope="both")
      for name in _CALLBACKS),
    Key("postgresql.before_stop", "text", None, "command run before the server is stopped", scope="both"),
    Key("postgresql.pre_promote", "text", None, "command that must succeed within an hour before a promotion",
        scope="both"),
    Key("postgresql.upgrade", "mapping", {}, "commands run around the conversion to another major version, with the "
        "arguments scope, old and new version", scope="both"),
    Key("postgresql.upgrade.before", "text", None, "command that must succeed before writes end", scope="both"),
    Key("postgresql.upgrade.after", "text", None, "command run when writes go on, also after a "
        "cancelled upgrade, whose last argument is the old version", scope="both"),
    Key("postgresql.upgrade.archive", "text", None, "command that prepares the archive for WAL of the new version, "
        "which waits until it has succeeded", scope="both"),
    Key("postgresql.create_replica_methods", "names", ["basebackup"], "ways to copy a replica, tried in this order",
        scope="both"),
    Key("postgresql.create_replica_method", "names", None, "old name of create_replica_methods", scope="both",
        old=True),
    Key("postgresql.basebackup", "options", [], "further options of pg_basebackup: names, and {name: value}",
        scope="both"),
    Key("postgresql.*", "mapping", None, "a method of create_replica_methods", scope="both", open=True,
        privileged=True),
    *(Key(f"postgresql.*.{n}", k, d, text, scope="both") for n, k, d, text in _METHOD),  # type: ignore[arg-type]
    Key("postgresql.*.no_leader", "boolean", False, "works without any running member", scope="both"),
    Key("postgresql.*.keep_data", "boolean", False, "the data directory is not emptied before it", scope="both"),
    Key("postgresql.use_pg_rewind", "boolean", False, "a diverged member is rewound; needs wal_log_hints or "
        "checksums", scope="both"),
    Key("postgresql.rewind", "options", [], "further options of pg_rewind", scope="both"),
    Key("postgresql.remove_data_directory_on_rewind_failure", "boolean", False,
        "after a failed rewind the member is rebuilt from a copy", scope="both"),
    Key("postgresql.remove_data_directory_on_diverged_timelines", "boolean", False,
        "a diverged member that cannot be rewound is rebuilt from a copy", scope="both"),
    Key("postgresql.keep_data_directories", "mapping", {}, "replaced data directories that may be the only good copy",
        scope="both"),
    Key("postgresql.keep_data_directories.count", "integer", 1, "how many are kept; 0: they are removed", scope="both",
        minimum=0),
    Key("postgresql.keep_data_directories.days", "integer", 14, "for how long; 0: no limit", scope="both", minimum=0),
    Key("postgresql.keep_data_directories.required", "boolean", True, "what cannot be kept, for want of space or "
        "permission, is not replaced", scope="both"),
    Key("postgresql.recovery_conf", "mapping", {}, "recovery settings of standbys", scope="both", open=True),
    Key("postgresql.parameters", "mapping", {}, "server parameters; those that members share only in the dynamic "
        "configuration", scope="both", open=True),
    Key("postgresql.pg_hba", "list", None, "all lines of pg_hba.conf", scope="both"),
    Key("postgresql.pg_ident", "list", None, "all lines of pg_ident.conf", scope="both"),
    *(Key(f"postgresql.parameters_{role}", "mapping", None, f"parameters while this member is {role}", scope="both",
          open=True) for role in _ROLES),
    *(Key(f"postgresql.{file}_{role}", "list", None, f"lines in place of {file} while this member is {role}",
          scope="both") for file in ("pg_hba", "pg_ident") for role in _ROLES),
)  # fmt: skip

KEYS = (*BOOTSTRAP, *_PLACES, *_AUTHENTICATION, *_BEHAVIOUR)


def _shared(name: str, kind: str, default: object, text: str, **options: object) -> Key:
    path = f"postgresql.parameters.{name}"
    return Key(path, kind, default, text, "dynamic", "server", **options)  # type: ignore[arg-type]


CONTROLLED = (
    _shared("max_connections", "integer", 100, "connections of clients", minimum=25, maximum=262143),
    _shared("max_wal_senders", "integer", 10, "connections of standbys and base backups", minimum=3, maximum=262143),
    _shared("max_prepared_transactions", "integer", 0, "prepared transactions", minimum=0, maximum=262143),
    _shared("max_locks_per_transaction", "integer", 64, "locks of a transaction, on average", minimum=32),
    _shared("max_replication_slots", "integer", 10, "replication slots", minimum=4, maximum=262143),
    _shared("max_worker_processes", "integer", 8, "background workers", minimum=2, maximum=262143),
    _shared("track_commit_timestamp", "boolean", False, "commit times are kept"),
    _shared("wal_log_hints", "boolean", True, "hint bits are logged, which pg_rewind needs"),
    _shared("wal_level", "text", "replica", "information in the WAL", choices=("hot_standby", "replica", "logical")),
    Key("postgresql.parameters.wal_keep_segments", "integer", 8, "WAL segments kept for standbys (until version 12)",
        "dynamic", minimum=1),
    Key("postgresql.parameters.wal_keep_size", "integer", "128MB", "WAL kept for standbys (from version 13)",
        "dynamic", minimum=16, unit="MB"),
)  # fmt: skip
"""The parameters that all members share.

These limits apply in a running cluster. `bootstrap.dcs` is checked less strictly, because the server's own limits apply
there.
"""
CONTROLLED_BY_NAME: Mapping[str, Key] = {key.path.rpartition(".")[2]: key for key in CONTROLLED}
CONTROLLED_AT_START = frozenset(name for name, key in CONTROLLED_BY_NAME.items() if key.reload == "server")
"""The shared parameters that PostgreSQL reads only at startup."""
SET_BY_DAEMON = {
    "hot_standby": "it is always on",
    "listen_addresses": "postgresql.listen sets it",
    "port": "postgresql.listen sets it",
    "cluster_name": "scope sets it",
}
"""The parameters that the daemon sets, each with the origin of its value. A configured value is ignored."""
