"""How cluster.yml is read: its mistakes, its spellings, and the keys for the options of `create`."""

from pathlib import Path

import pytest

from patroni_clone.features.setup import certificates
from patroni_clone.features.setup import plan as plans
from patroni_clone.features.setup.description import reading
from patroni_clone.features.setup.description.plans import to_plan
from patroni_clone.features.setup.planning import contents
from testbed.clusters.setup_directory import CREATE, DESCRIPTION, DIRECTORY, MEMBERS, files, read, run

MEMBERS_LINE = "members: {db1: 192.0.2.11, db2: 192.0.2.12, db3: 192.0.2.13}\n"
BEGINNING = f"cluster: batman\n{MEMBERS_LINE}"
LDAP = "hostssl all all all ldap ldapbasedn=x ldapbindpasswd=hunter2"
TO_SECRETS = "must not be in this file. Put the whole value into a file secrets/NAME"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))  # `apply` finds no ssh.


def refusal(text: str, *commands: str) -> str:
    """Return the error that each command has for this description, after checking that it has changed nothing."""
    DESCRIPTION.write_text(text)
    before = files()
    [error] = {run(command, code=1).output.partition("Error: ")[2] for command in commands}
    assert files() == before
    assert "hunter2" not in error
    return error.replace(f"{DIRECTORY.absolute()}/", "")


@pytest.mark.parametrize(
    ("lines", "line", "message"),
    [
        ("client: [all]", 3, "client is not a known key. Did you mean clients?"),
        ("update: {command: 'PGPASSWORD=hunter2 patch'}", 3, "Put the command into a script on the machines"),
        ("update: {command: !secret patch}", 3, "update.command cannot be a secret"),
        ("ttl: 30", 3, "Put the keys of patroni.yml below local, and those of edit-config below dynamic"),
        ("ports:\n  web: 8080", 4, "ports.web is not a known key. Use one of postgresql, rest,"),
        ("repository:\n  location: /b\n  password: hunter2", 5, "repository.password is not a known key"),
        ("pooler:\n  port: 6432", 3, "pooler.mode is missing. Add it"),
        ("failover_time: soon", 3, "failover_time must be a number"),
        ("failover_time: 7", 3, "failover_time must be one of 30, 10, 5"),
        ("replication: yes", 3, "replication must be one of async, sync,"),
        ("clients: 10.0.0.0/8", 3, "clients must be a list"),
        ("clients:\n- all\n- {a: b}", 5, "clients.1 must be a single value"),
        ("clients: [10.1]", 3, "'10.1' is not a network. Write, for example,"),
        ("repository: /backup", 3, "repository must be a mapping"),
        ("witness: {small: [192.0.2.20]}", 3, "witness must map each name to one value"),
        ("witness:\n  small: 192.0.2.20:5432", 4, "Leave the port out; ports.postgresql sets it"),
        ("witness: {a: 192.0.2.20, b: 192.0.2.21}", 3, "only one witness. Mark the others as removed"),
        ("enforce_hba: perhaps", 3, "enforce_hba must be true or false"),
        ("ports: {rest: 80}", 3, "ports.rest must be a number of at least 1024"),
        ("ports: {rest: 5432}", 3, "ports.postgresql and ports.rest are both 5432. Choose different ports"),
        ("generations: {superuser: 0}", 3, "generations.superuser must be a number of at least 1"),
        ("roles: {rewind: Bob}", 3, "may contain only lowercase letters"),
        ("memory: much", 3, "memory: 'much' is not usable. Write auto"),
        ("locale: a b", 3, "locale: 'a b' is not the name of a locale. Write"),
        ("bin_dir: bin", 3, "bin_dir must be an absolute path"),
        ("virtual_ip: {address: 192.0.2.9/24}", 3, "Write it without a prefix length"),
        ("dcs: etcd", 3, "dcs: etcd needs the servers of the existing etcd, as in etcd: {urls:"),
        ("dcs: etcd\netcd: {urls: [192.0.2.5]}", 4, "etcd.urls '192.0.2.5': it must begin with https://"),
        ("dcs: etcd\netcd: {urls: ['https://a:hunter2@192.0.2.5']}", 4, "Use etcd.username and etcd.password"),
        ("repository: {location: 's3://bucket'}", 3, "needs s3_endpoint: https://HOST and s3_key: !secret NAME"),
        ("repository: {location: /b, s3_region: eu}", 3, "s3_region is for a repository of the form s3://"),
        ("repository: {location: /b, backup_port: 9000}", 3, "backup_port needs backup_from: standby"),
        ("pgbackrest: {repo2-path: /far}", 3, "need a first repository. Add it with: patronictl setup set-repository"),
        ("local: [a]", 3, "local must be a mapping. Write 'key: value'"),
        ("local:\n  name: db1", 4, "is managed by `patronictl setup`"),
        ("dcs: raft\ndcs: etcd", 4, "dcs is set twice. Merge it with the one at line 3"),
        ("ports:\n\trest: 8009", 4, "Indent with spaces, not with tabs"),
        ("<<<<<<< HEAD\ndcs: raft\n=======\ndcs: etcd\n>>>>>>> main", 3, "git has marked a conflict here. Resolve it"),
        ("witness: {small:192.0.2.20}", 3, "Write 'key: value', with the space"),
        ("repository: {location: /b, passphrase:hunter2}", 3, "Write 'key: value', with the space"),
        ("pgbackrest: {repo2-cipher-pass=hunter2}", 3, "Write 'key: value', with the space"),
        ("repository:\n  location: /b\n  passphrase: hunter2", 5, TO_SECRETS),
        ("repository:\n  location: /b\n  passphrase: 'hunter2", 5, "a quote begins here and is not closed"),
        ("repository:\n  location: /b\n  passphrase: [hunter2]", 5, "passphrase must be a single value"),
        ("etcd: {username: a, password: hunter2}", 3, TO_SECRETS),
        ("pgbackrest:\n  repo2-s3-key-secret: hunter2", 4, TO_SECRETS),
        (f"local:\n  postgresql:\n    pg_hba:\n    - local all all peer\n    - {LDAP}", 7, TO_SECRETS),
        ("dynamic:\n  postgresql:\n    parameters: {app.jwt_secret: hunter2}", 5, TO_SECRETS),
        ("locale: !secret name", 3, "locale cannot be a secret. Write its value"),
        ("repository: {location: /b, passphrase: !secret ../hunter2}", 3, "needs the name of a file in secrets/"),
        ("repository:\n  location: /b\n  passphrase: !secret\ndcs: raft", 5, "needs the name of a file in secrets/"),
        ("repository: {location: /b, passphrase: !secret raft}", 3, "writes secrets/raft itself. Choose another"),
    ],
)
def test_a_mistake_is_refused_with_its_line_and_remedy(lines: str, line: int, message: str) -> None:
    DIRECTORY.mkdir()
    error = refusal(f"{BEGINNING}{lines}\n", "apply", "renew")
    assert f"cluster.yml, line {line}" in error.replace("cluster.yml: it is not valid YAML:", "cluster.yml,")
    assert message in error
    assert " --" not in error


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "cluster is missing. Add it"),
        ("- a", "does not contain a dict"),
        ("cluster: batman", "members is missing. Add it"),
        ("cluster: batman\nmembers: {a: 192.0.2.1, b: 192.0.2.2}", "Two members need the key replication"),
        ("cluster: b\nreplication: sync\nmembers: {a: 192.0.2.1, b: 192.0.2.2}", "with the key witness"),
    ],
)
def test_an_incomplete_description_is_refused(text: str, message: str) -> None:
    DIRECTORY.mkdir()
    assert message in refusal(text, "apply", "renew")


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("cluster: batman", "cluster: robin", "line 2, column 1: The cluster batman cannot be renamed"),
        ("dcs: raft", "roles: {rewind: other}", "cannot be renamed. Write their names again"),
        ("  db4: 192.0.2.14\n", "", "remove that machine with the line: db4: removed"),
        ("rewind: 2", "rewind: 1", "generations.rewind has already reached 2, and cannot go back"),
        ("location: /backup", "location: /other", "add this line below repository: replaces: /backup"),
        ("repository:\n  location: /backup\n  keep_days: 14\n", "", "To stop the backups, run:"),
        ("keep_days: 14", "passphrase: !secret lost", "secrets/lost is missing or empty. Put the secret there"),
    ],
)
def test_a_command_writes_no_bundles_from_an_edit_that_would_lose_something(old: str, new: str, message: str) -> None:
    run(*CREATE, "db4=192.0.2.14", "--repository", "/backup")
    run("change-passwords", "rewind")
    error = refusal(DESCRIPTION.read_text().replace(old, new), "renew", "continue")
    assert error.startswith("cluster.yml")
    assert message in error


def test_a_misnamed_description_is_not_ignored() -> None:
    run(*CREATE)
    DESCRIPTION.rename(DIRECTORY / "cluster.yaml")
    assert "cluster.yaml would be ignored. Rename it to cluster.yml" in run("renew", code=1).output


def test_a_lost_machine_whose_name_no_longer_resolves_is_no_mistake(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as dns:
        dns.setattr(plans, "resolve", lambda _: [(0, 0, 0, "", ("192.0.2.14", 0))])
        run(*CREATE, "db4=db4.test")
    monkeypatch.setattr(plans, "resolve", lambda _: [])
    assert "ssh cannot be run" in run("apply", "--skip", "db4", code=1).output


BLOCK = """\
cluster: batman
members:
  db1: 192.0.2.11
  db2: 192.0.2.12
  db3: 192.0.2.13
clients:
  - 10.1.0.0/16
repository:
  location: /backup
  passphrase: !secret backup-2027
source:
  stanza: prod
  location: /backup
  passphrase: !secret backup-2027
local:
  postgresql:
    pg_hba:
      - hostssl shop shop 10.1.0.0/16 scram-sha-256
dynamic:
  postgresql:
    pg_hba:
      - hostssl shop shop 10.1.0.0/16 scram-sha-256
"""
FLOW = f"""\
{BEGINNING}clients: [10.1.0.0/16]
repository: {{location: /backup, passphrase: !secret backup-2027}}
source: {{stanza: prod, location: /backup, passphrase: !secret backup-2027}}
local:      # as in patroni.yml
  postgresql: {{pg_hba: [hostssl shop shop 10.1.0.0/16 scram-sha-256]}}
dynamic: {{postgresql: {{pg_hba: ["hostssl shop shop 10.1.0.0/16 scram-sha-256"]}}}}
"""
ANCHORS = f"""\
{BEGINNING}clients: &networks [10.1.0.0/16]
repository: &storage {{location: /backup, passphrase: !secret backup-2027}}
source: {{<<: *storage, stanza: prod}}
local: {{postgresql: {{pg_hba: &rules [hostssl shop shop 10.1.0.0/16 scram-sha-256]}}}}
dynamic: {{postgresql: {{pg_hba: *rules}}}}
"""
SAVED = {
    "bom": f"# Büro 🦇\n{BLOCK}".encode("utf-8-sig"),
    "crlf": BLOCK.replace("\n", "\r\n").encode(),
    "utf-16": f"# Büro\n{BLOCK}".replace("\n", "\r\n").encode("utf-16"),
    "tabs": BLOCK.replace(": ", ":\t").replace("batman", "batman\t# a name\t").encode(),
    "flow": FLOW.encode(),
    "anchors": ANCHORS.encode(),
    "markers": f"# Büro\n---\n{BLOCK}...\n".encode(),
    "four-spaces": BLOCK.replace("  ", "    ").encode(),
    "no-final-newline": BLOCK.rstrip().encode(),
    "commented-out": f"{BLOCK}pooler:\n#  mode: session\nmemory: ~\n".encode(),
}


@pytest.mark.parametrize("spelling", SAVED)
def test_each_way_of_saving_the_file_means_the_same_and_can_be_edited(spelling: str) -> None:
    DIRECTORY.mkdir()
    DESCRIPTION.write_bytes(SAVED[spelling])
    expected = reading.parse(BLOCK).data
    assert contents.require(DIRECTORY).description.data == expected
    run("add-clients", "10.2.0.0/16")
    run("set-repository", "/backup", "--keep-days", "3")
    expected |= {"revision": 2, "clients": ["10.1.0.0/16", "10.2.0.0/16"]}
    expected["repository"]["keep_days"] = 3
    assert contents.require(DIRECTORY).description.data == expected


def test_a_name_is_read_as_it_is_typed() -> None:
    keys = reading.parse("cluster: 010\nmembers: {no: a, 1.10: b}\nmemory: off\n").keys
    assert (keys.cluster, list(keys.members), keys.memory) == ("010", ["no", "1.10"], "off")


S3 = "--repository s3://bucket/a --s3-endpoint https://192.0.2.7:9000 --s3-key-file key"
S3_DETAILS = f"{S3} --s3-region eu --s3-uri-style host --s3-cacert ca --passphrase-file word"
ETCD = "--etcd-url https://192.0.2.5 --etcd-url https://192.0.2.6:2479"
OPTIONS = (
    "",
    "--dcs new-etcd --etcd-port 2479 --etcd-peer-port 2480 --witness small=192.0.2.20",
    "--port 5433 --rest-port 8009 --raft-port 2223 --failover-time 5 --replication async --days 30",
    "--clients all --clients 2001:db8::/32 --alt-name db.example.com --bin-dir /opt/{version}/bin",
    "--memory off --locale en_US.UTF-8 --virtual-ip 192.0.2.100",
    "--memory 16GB --virtual-ip 192.0.2.100 --no-keepalived --pooler",
    "--pooler --pooler-port 6433 --pool-mode transaction --pool-size 7",
    "--pooler --pool-mode session --pool-size 7",
    f"{ETCD} --etcd-cacert ca --etcd-cert cert --etcd-key cert-key --etcd-username a --etcd-password-file word",
    "--repository /backup --keep-days 3 --backup-from standby --backup-port 9000",
    S3,
    S3_DETAILS,
    f"--source-stanza prod {S3_DETAILS.replace('--', '--source-')}",
)


def test_the_cases_have_all_options_of_create() -> None:
    listed = {line.split()[0] for line in run("create", "--help").output.splitlines() if line.startswith("  --")}
    of_the_command = {"--directory", "--other-machine", "--force", "--dry-run", "--help"}
    assert listed - set(" ".join(OPTIONS).split()) - of_the_command == {"--follow"}  # It needs a running server.


@pytest.mark.parametrize("options", OPTIONS)
def test_the_description_alone_gives_the_plan_of_create(options: str) -> None:
    key = certificates.new_key()
    ca = certificates.issue_ca("etcd", key)
    for name, content in {"ca": ca, "cert": ca, "cert-key": key, "key": "id:hunter2", "word": "hunter2"}.items():
        Path(name).write_text(content)
    run("create", "--other-machine", "batman", *MEMBERS, *options.split())
    created, description = read("db1"), contents.require(DIRECTORY).description
    assert to_plan(description, created.plan) == created.plan
    assert to_plan(description, None) == created.plan
    assert "hunter2" not in description.text
    before = files()
    run("continue")
    assert files() == before
    DESCRIPTION.unlink()
    assert contents.require(DIRECTORY).description.text == description.text
