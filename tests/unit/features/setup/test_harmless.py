"""The values that a command copies into cluster.yml, and those that it puts into secrets/ instead."""

import pytest

from patroni_clone.features.setup.description.harmless import is_harmless

PARAMETERS, RULE = "dynamic.postgresql.parameters", "local.postgresql.pg_hba.0"

HARMLESS = [
    ("dynamic.ttl", 30),
    ("dynamic.synchronous_mode", "quorum"),
    ("dynamic.slots.orders.plugin", "pgoutput"),
    ("dynamic.ignore_slots.0.name", "debezium"),
    ("dynamic.backup.at", "02:00"),
    ("dynamic.postgresql.basebackup.checkpoint", "fast"),
    (f"{PARAMETERS}.work_mem", "8MB"),
    (f"{PARAMETERS}.app.debug", "off"),
    (f"{PARAMETERS}.DateStyle", "iso, mdy"),
    (f"{PARAMETERS}.log_line_prefix", "%m [%p] user=%u "),
    (f"{PARAMETERS}.shared_preload_libraries", "pgaudit, pg_cron"),
    (f"{PARAMETERS}.pgaudit.log", "ddl, role"),
    (f"{PARAMETERS}.archive_command", "/bin/true"),
    ("local.postgresql.parameters.ssl_key_file", "/etc/tls/server.key"),
    ("local.postgresql.authentication.replication.sslkey", "/etc/tls/db@corp+1.key"),
    ("local.postgresql.callbacks.on_start", "/usr/local/bin/on-start.sh"),
    ("local.postgresql.basebackup.0.waldir", "/wal/{version}"),
    ("local.postgresql.pg_ident.0", "staff /^(.*)@EXAMPLE$ \\1"),
    ("local.log.format", "%(asctime)s %(message)s"),
    ("local.tags.zone", "east"),
    (RULE, "hostssl shop shop 10.1.0.0/16 scram-sha-256"),
    (RULE, 'hostssl all +staff all ldap ldapserver=a ldapprefix="uid=" ldapsuffix=",dc=example"'),
    ("pgbackrest.repo2-path", "/offsite"),
    ("pgbackrest.repo2-cipher-type", "aes-256-cbc"),
    ("pgbackrest.archive-push.process-max", "5"),
]
POSSIBLY_SECRET = [
    (f"{PARAMETERS}.archive_command", "sshpass -p x scp %p far:"),
    (f"{PARAMETERS}.ssl_passphrase_command", "echo x"),
    (f"{PARAMETERS}.primary_conninfo", "host=a"),
    (f"{PARAMETERS}.app.jwt", "x.y.z"),
    (f"{PARAMETERS}.app.hook_path", "/hooks/x"),
    (f"{PARAMETERS}.app.api_key", "1234"),
    (f"{PARAMETERS}.jwt", "x"),
    ("dynamic.postgresql.recovery_conf.restore_command", "/bin/fetch x %f"),
    ("dynamic.poolers.list.0", "host=a"),
    ("dynamic.unknown", "x"),
    ("local.postgresql.callbacks.on_start", "/usr/bin/curl https://example.com/hooks/x"),
    ("local.postgresql.wal_g.login", "x"),
    ("local.postgresql.unknown", "x"),
    ("local.restapi.http_extra_headers.X-Proof", "x"),
    ("local.log.static_fields.ingest", "x"),
    ("local.tags.api_key", "x"),
    (RULE, "host all all all ldap ldapurl=ldap://a/b???bindpw=x"),
    (RULE, "host all shop all md5 # x"),
    ("pgbackrest.repo2-azure-account", "x"),
    ("pgbackrest.cmd-ssh", "sshpass -p x ssh"),
]


@pytest.mark.parametrize(("path", "value"), HARMLESS)
def test_a_known_value_is_harmless(path: str, value: object) -> None:
    assert is_harmless(path, value)


@pytest.mark.parametrize(("path", "value"), POSSIBLY_SECRET)
def test_any_other_text_may_be_a_secret(path: str, value: str) -> None:
    assert not is_harmless(path, value)
