"""Decides which values a command may copy into the description, which goes into git.

No pattern finds every secret, such as that of `sshpass -p`. A value therefore counts as a secret unless it is known to
be harmless."""

import re

from ....config import schema
from ....config.redact import concealed, suggests_key
from ....domain.hba_fields import fields

_QUANTITY = re.compile(r"-?\d{1,12}(\.\d{1,6})? ?([kKMGT]i?B?|B|us|ms|s|min|h|d)?|(?i:on|off|true|false|yes|no|y|n)")
_PROGRAM = re.compile(r"(/[\w.{}-]+)+/?")
_WORD = re.compile(r"[\w./:,*{}\[\]-]+|/\S+")
_PARAMETER = re.compile(r"postgresql\.(?:parameters\w*|recovery_conf)\.(.+)")
_PLAIN_PARAMETER = re.compile(
    r"""(auto_explain|pg_stat_statements|pgaudit)\.\w+ | cron\.(database_name|timezone)
    | (client|debug|default|lc|log|syslog|track|unix_socket|wal)_\w+
    | \w+_(directory|file|library|libraries|method|path)
    | ssl_(\w*ciphers|crl_dir|ecdh_curve|groups|m.._protocol_version) | recovery_(prefetch|target\w*)
    | (dynamic_)?shared_memory_type | (date|interval)style | timezone\w* | xml(binary|option) | archive_mode
    | backslash_quote | bytea_output | cluster_name | compute_query_id | constraint_exclusion | createrole_self_grant
    | huge_pages | icu_validation_level | jit_provider | krb_server_keyfile | listen_addresses | password_encryption
    | plan_cache_mode | primary_slot_name | session_replication_role | stats_fetch_consistency
    | synchronized_standby_slots | synchronous_(commit|standby_names) | temp_tablespaces""",
    re.VERBOSE | re.IGNORECASE,
)
"""The parameters of PostgreSQL and of common extensions whose value is an enum, a name, a path or a format."""
_RULES = re.compile(r"postgresql\.pg_(hba|ident)(_\w+)?")
_PLAIN_AUTHENTICATION_OPTION = re.compile(
    r"""(map | client(cert|name) | include_realm | krb_realm | pamservice | pam_use_hostname | radius(servers|ports)
    | ldap(server|port|scheme|tls|prefix|suffix|basedn|binddn|searchattribute|searchfilter) | issuer | scope)=""",
    re.VERBOSE,
)
_PLAIN_PGBACKREST_OPTION = re.compile(
    r"log-level-.+|.+-(bucket|container|endpoint|file|host|path|region|type|uri-style|user)|backup-standby"
)
_PLAIN_SECTIONS = (
    "tags",  # The REST API shows them to any client.
    *("accepted_findings", "ignore_slots", "restapi.allowlist", "standby_cluster.create_replica_methods"),
    *("postgresql.basebackup", "postgresql.create_replica_methods", "postgresql.rewind"),
)
_FORMATS = ("log.format", "log.dateformat")


def is_harmless(path: str, value: object) -> bool:
    """Return True if a value cannot be a secret. `path` begins with `local`, `dynamic` or `pgbackrest`."""
    if not isinstance(value, str) or not value:
        return True
    section, _, key = re.sub(r"\.\d+(?=\.|\Z)", "", path).partition(".")  # The items of a list have its key.
    if _QUANTITY.fullmatch(value):
        return not suggests_key(key)
    if section == "pgbackrest":
        return bool(_PLAIN_PGBACKREST_OPTION.fullmatch(key.rpartition(".")[2]) and _WORD.fullmatch(value))
    if _RULES.fullmatch(key):
        return _is_plain_rule(value)
    is_shown = bool(concealed(value, key) == value)
    if parameter := _PARAMETER.fullmatch(key):
        if parameter[1].endswith("_command"):
            return bool(_PROGRAM.fullmatch(value))
        return is_shown and bool(_PLAIN_PARAMETER.fullmatch(parameter[1]))
    if key in _FORMATS:
        return is_shown
    if any(f"{key}.".startswith(f"{each}.") for each in _PLAIN_SECTIONS):
        return bool(_WORD.fullmatch(value)) and not suggests_key(key)
    known = schema.find(key, schema.DYNAMIC if section == "dynamic" else schema.LOCAL)
    if known is None or known.secret or known.kind == "mapping":
        return False
    return bool((_WORD if is_shown else _PROGRAM).fullmatch(value))  # A command is harmless only without arguments.


def _is_plain_rule(line: str) -> bool:
    """Return True for a line of pg_hba or pg_ident that has neither a comment nor an option that may be a secret."""
    options = (word for word in fields(line) if "=" in word)
    return "#" not in line and all(map(_PLAIN_AUTHENTICATION_OPTION.match, options))
