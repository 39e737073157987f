"""The backup repository in the setup directory, and the file with which `install` configures the real pgBackRest."""

import os
import stat
import subprocess
import sys
from pathlib import Path

import click
import pytest
import yaml

from patroni_clone.features.setup import printing
from patroni_clone.features.setup.installing import pgbackrest_file
from patroni_clone.features.setup.plan import SetupError
from testbed.clusters.released import released_tree, releases_since
from testbed.clusters.setup_directory import (
    CREATE,
    DIRECTORY,
    USER,
    describe,
    described,
    files,
    install_files,
    read,
    run,
)
from testbed.machine.programs import needed

KEY_ID, SECRET, PASSPHRASE = "the-key-id", "the/secret+key", "a long #passphrase=1"
S3 = ("s3://bucket/prod", "--s3-endpoint", "https://localhost:9000", "--s3-key-file", "key")


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PGBACKREST_CONFIG_PATH", str(tmp_path / "pgbackrest"))
    Path("key").write_text(f"{KEY_ID}:{SECRET}\n")
    Path("passphrase").write_text(PASSPHRASE)


def pgbackrest_option(name: str, subcommand: str = "backup") -> str:
    """Return the value that pgBackRest reads from its files."""
    command = [needed("pgbackrest"), "--stanza=batman", "help", subcommand, name]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return output.partition("current: ")[2].partition("\n")[0]


@pytest.mark.slow
@pytest.mark.parametrize("release", ["current", *releases_since("1.1.0")])
def test_an_existing_cluster_and_its_later_members_get_the_repository(release: str) -> None:
    if release == "current":
        run(*CREATE)
    else:
        environment = {**os.environ, "PYTHONPATH": str(released_tree(release))}
        command = [sys.executable, "-m", "patroni_clone.ctl", "setup", *CREATE]
        subprocess.run(command, env=environment, capture_output=True, check=True)
    before = install_files()
    assert before.plan.repository is None
    assert not Path("pgbackrest").exists()
    unchanged = files()
    run("set-repository", "/backup", "--dry-run")
    assert files() == unchanged
    assert "patronictl backup enable" in run("set-repository", "/backup/", "--keep-days", "30").output
    assert install_files(before=before).plan.serial == before.plan.serial + 1
    assert "[batman]\nrepo1-type=posix\nrepo1-path=/backup\n" in pgbackrest_file.location("batman").read_text()
    for command in (("add-member", "db4=192.0.2.14"), ("renew",), ("change-passwords",)):
        run(*command)
    assert read("db4").plan.repository == read("db1").plan.repository
    assert "backup" in yaml.safe_load(Path("etc/patroni.yml").read_text())["bootstrap"]["dcs"]
    assert pgbackrest_option("repo-retention-full") == "30"


def test_the_secrets_are_only_in_private_files() -> None:
    output = run(*CREATE, "--repository", *S3, "--passphrase-file", "passphrase").output
    install_files()
    written = [path for top in (DIRECTORY, "etc", "pgbackrest") for path in Path(top).rglob("*") if path.is_file()]
    for secret in (KEY_ID, SECRET, PASSPHRASE):
        holders = [path for path in written if secret in path.read_text()]
        assert Path("pgbackrest/conf.d/batman.conf") in holders
        assert {stat.S_IMODE(path.stat().st_mode) for path in holders} == {0o600}
        assert not {"patroni.yml", "cluster.yml", "setup.json"} & {path.name for path in holders}
        assert secret not in output + repr(read("db1"))
    assert pgbackrest_option("repo-s3-bucket") == "bucket"
    assert pgbackrest_option("repo-storage-port") == "9000"
    assert pgbackrest_option("repo-cipher-type") == "aes-256-cbc"


def test_a_new_key_keeps_the_other_settings_and_reaches_the_member() -> None:
    run(*CREATE, "--repository", *S3, "--passphrase-file", "passphrase", "--keep-days", "3")
    before, path = install_files(), pgbackrest_file.location("batman")
    path.write_text(path.read_text() + "io-timeout=20\n")
    run("renew")
    before = install_files(before=before)
    assert "io-timeout=20" in path.read_text()
    Path("key").write_text("second-id:second-secret")
    run("set-repository", S3[0], "--s3-key-file", "key")
    after = install_files(before=before)
    assert (after.plan.repository, after.plan.serial) == (before.plan.repository, before.plan.serial + 1)
    assert "repo1-s3-key-secret=second-secret\n" in path.read_text()
    [previous] = path.parent.glob("*.before-*")
    assert "io-timeout=20" in previous.read_text()
    assert stat.S_IMODE(previous.stat().st_mode) == 0o600


def test_another_repository_or_passphrase_needs_force_and_no_passphrase_is_lost() -> None:
    run(*CREATE, "--repository", "/backup", "--passphrase-file", "passphrase")
    before = files()
    run(*CREATE)
    run("set-repository", "/backup", "--passphrase-file", "passphrase")
    Path("passphrase").write_text("another one")
    for arguments in (("/elsewhere",), ("/backup", "--passphrase-file", "passphrase")):
        assert "--force" in run("set-repository", *arguments, code=1).output
        assert "--force" in run(*CREATE, "--repository", *arguments, code=1).output
    assert files() == before
    run("set-repository", "/elsewhere", "--passphrase-file", "passphrase", "--force")
    assert read("db1").secrets["backup-passphrase"] == "another one\n"
    assert files()["secrets/backup-passphrase"].decode().strip() == PASSPHRASE


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("backup",), "must be an absolute path"),
        (("/",), "not a usable path"),
        (("/backup\ncmd=/bin/sh",), "not a usable path"),
        (("/backup", "--s3-region", "eu"), "--s3-region is for a repository of the form"),
        (("s3://bucket",), "needs --s3-endpoint"),
        ((f"s3://{KEY_ID}:{SECRET}@bucket", *S3[1:]), "The name of the bucket"),
        ((*S3, "--s3-endpoint", "http://localhost"), "must have the form https://HOST"),
        ((*S3, "--s3-endpoint", "https://localhost:x"), "is not a URL"),
        ((*S3, "--s3-endpoint", f"https://{KEY_ID}:{SECRET}@localhost"), "must not contain a login"),
        ((*S3, "--s3-region", "eu\ncmd=x"), "not a usable region"),
        ((*S3, "--s3-key-file", "passphrase"), "ACCESS_KEY_ID:SECRET_ACCESS_KEY"),
        ((*S3, "--s3-key-file", "nowhere"), "the file nowhere is missing"),
        ((*S3, "--s3-cacert", "key"), "must contain a certificate"),
        (("/backup", "--passphrase-file", "two-lines"), "on one line"),
    ],
)
def test_bad_input_changes_nothing_and_shows_no_secret(arguments: tuple[str, ...], message: str) -> None:
    Path("two-lines").write_text(f"{PASSPHRASE}\ncmd=/bin/sh\n")
    run(*CREATE)
    before = files()
    output = run("set-repository", *arguments, code=1).output
    assert message in output
    assert not any(secret in output for secret in (KEY_ID, SECRET, PASSPHRASE))
    assert files() == before


def test_a_repository_option_needs_a_repository() -> None:
    assert "needs --repository" in run(*CREATE, "--keep-days", "3", code=1).output


@pytest.mark.parametrize("program", ["pgbackrest", "pgbackrest-sid"])
def test_install_refuses_a_mistyped_option(program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for directory in ("bin", "shared"):
        Path(directory).mkdir()
    Path("bin/pgbackrest").symlink_to(os.path.realpath(needed(program)))
    monkeypatch.setenv("PATH", f"{os.path.abspath('bin')}:{os.environ['PATH']}")
    run(*CREATE)
    (DIRECTORY / "pgbackrest.conf").write_text("[global]\nrepo1-cypher-type=aes-256-cbc\n")
    run("set-repository", os.path.abspath("shared"))
    with pytest.raises(SetupError, match=r"rejects its configuration.*repo1-cypher-type"):
        pgbackrest_file.check(read("db1"), None, USER)


def test_install_tests_the_repository_first(monkeypatch: pytest.MonkeyPatch) -> None:
    needed("pgbackrest")
    run(*CREATE, "--repository", os.path.abspath("shared"))
    run("add-member", "db4=192.0.2.14")
    with pytest.raises(SetupError, match="Mount the shared storage"):
        pgbackrest_file.check(read("db1"), None, USER)
    pgbackrest_file.check(read("db4"), None, USER)  # A failed repository does not keep a member from joining.
    Path("shared").mkdir()
    pgbackrest_file.check(read("db1"), None, USER)
    Path("pgbackrest/conf.d").mkdir(parents=True)
    Path("pgbackrest/conf.d/own.conf").write_text("[batman]\nrepo1-path=/other\n")
    with pytest.raises(SetupError, match=r"cannot read the repository.*repo1-path"):
        pgbackrest_file.check(read("db1"), None, USER)
    monkeypatch.setenv("PATH", "/nonexistent")
    with pytest.raises(SetupError, match="pgBackRest is not installed"):
        pgbackrest_file.check(read("db1"), None, USER)


def test_a_file_of_the_operator_is_not_replaced() -> None:
    run(*CREATE, "--repository", "/backup")
    Path("pgbackrest/conf.d").mkdir(parents=True)
    pgbackrest_file.location("batman").write_text("[batman]\nrepo1-path=/own\n")
    with pytest.raises(SetupError, match="has not written it"):
        install_files()
    assert not Path("etc").exists()


def test_the_defaults_suit_a_large_database() -> None:
    run(*CREATE, "--repository", "/backup")
    install_files()
    assert pgbackrest_option("compress-type") == "zst"
    assert 2 <= int(pgbackrest_option("process-max")) <= int(pgbackrest_option("process-max", "restore"))
    assert pgbackrest_option("archive-async", "archive-push") in ("true", "y")
    assert not pgbackrest_option("archive-async", "archive-get")


def test_the_defaults_do_not_override_the_operators_options() -> None:
    run(*CREATE, "--repository", "/backup")
    Path("pgbackrest").mkdir()
    Path("pgbackrest/pgbackrest.conf").write_text("[global]\ncompress-type=lz4\nprocess-max=1\n")
    install_files()
    assert (pgbackrest_option("compress-type"), pgbackrest_option("process-max", "restore")) == ("lz4", "1")


def test_a_copy_keeps_its_source_apart_from_its_own_repository() -> None:
    source = [word.replace("--", "--source-") for word in ("--stanza", "prod", "--repository", *S3)]
    output = run(*CREATE, *source, "--repository", "/backup").output
    run("renew")
    install_files()
    section = yaml.safe_load(Path("etc/patroni.yml").read_text())["backup"]
    path = Path(section["source_config"])
    assert (section["source_stanza"], stat.S_IMODE(path.stat().st_mode)) == ("prod", 0o600)
    assert SECRET in path.read_text()
    assert SECRET not in output + pgbackrest_file.location("batman").read_text()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--source-stanza", "prod"), "needs both --source-stanza and --source-repository"),
        (("--source-stanza", "batman", "--source-repository", "/backup"), "another name than its source"),
        (("--source-stanza", "a]\ncmd=x", "--source-repository", "/backup"), "not a usable stanza"),
        (("--source-stanza", "prod", "--source-repository", "s3://bucket"), "needs --source-s3-endpoint"),
    ],
)
def test_an_invalid_source_is_refused(arguments: tuple[str, ...], message: str) -> None:
    assert message in run(*CREATE, *arguments, code=1).output
    assert not DIRECTORY.exists()


def test_install_refuses_a_source_without_backups() -> None:
    needed("pgbackrest")
    run(*CREATE, "--source-stanza", "prod", "--source-repository", os.getcwd())
    with pytest.raises(SetupError, match=r"cannot read a backup of prod in .*: missing stanza path"):
        pgbackrest_file.check(read("db1"), None, USER)


def test_a_copy_may_have_a_single_member() -> None:
    create = (*CREATE[:4], "--source-stanza", "prod", "--source-repository", "/backup")
    assert "cannot commit in a strict mode" in run(*create, "--replication", "quorum-strict", code=1).output
    run(*create)
    assert len(install_files().plan.members) == 1


def write_options(second: Path, more: str = "") -> None:
    text = f"# off site\n[global]\nrepo2-path={second}\nrepo2-cipher-type=aes-256-cbc\nrepo2-cipher-pass={PASSPHRASE}\n"
    (DIRECTORY / "pgbackrest.conf").write_text(text + more)


def test_the_operators_options_reach_present_and_later_members_as_a_secret(tmp_path: Path) -> None:
    run(*CREATE, "--repository", "/backup", "--witness", "w=192.0.2.20")
    before, path = install_files(), pgbackrest_file.location("batman")
    write_options(tmp_path, "compress-type=lz4\n[global:archive-push]\nprocess-max=5\n")
    run("continue")
    bundles = {name: read(name) for name in ("db1", "db2", "db3", "w")}
    assert [name for name, each in bundles.items() if "pgbackrest" in each.secrets] == ["db1", "db2", "db3"]
    assert bundles["db1"].plan.serial == before.plan.serial + 1
    before = install_files(before=before)
    assert (pgbackrest_option("compress-type"), pgbackrest_option("process-max", "archive-push")) == ("lz4", "5")
    assert "[global" not in path.read_text()
    assert PASSPHRASE not in run("add-member", "db4=192.0.2.14").output
    assert PASSPHRASE in read("db4").secrets["pgbackrest"]
    installed = [each for top in ("etc", "pgbackrest") for each in Path(top).rglob("*") if each.is_file()]
    assert {stat.S_IMODE(each.stat().st_mode) for each in installed if PASSPHRASE in each.read_text()} == {0o600}

    describe(pgbackrest=None)
    assert "The cluster has the repository repo2" in run("continue", code=1).output
    describe(pgbackrest={"repo2": "removed"})
    run("continue")
    install_files(before=before)
    assert "repo2" not in path.read_text()
    assert pgbackrest_option("compress-type") == "zst"
    [kept] = DIRECTORY.glob("secrets/*cipher-pass")
    assert PASSPHRASE in kept.read_text()


def test_a_further_repository_is_a_next_step_because_wal_accumulates_until_it_is_prepared(tmp_path: Path) -> None:
    run(*CREATE, "--repository", "/backup")
    before = install_files()
    write_options(tmp_path)
    run("continue")
    with click.Context(click.Command("apply")) as context:
        install_files(before=before)
        assert [step.lines for step in printing.take_steps(context)] == [("patronictl backup enable",)]


@pytest.mark.parametrize("line", [PASSPHRASE, "[robin]", "repo2-s3-key="])
def test_a_malformed_line_of_the_operators_options_is_named_but_not_quoted(tmp_path: Path, line: str) -> None:
    run(*CREATE, "--repository", "/backup")
    write_options(tmp_path, line)
    output = run("renew", code=1).output
    assert "pgbackrest.conf, line 6" in output
    assert line not in output


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ("repo2-retention-ful=2", "invalid option 'repo2-retention-ful'"),
        ("repo1-retention-full=2", "'repo1-retention-full' cannot be set multiple times"),
        ("repo3-path=/missing", "The repository /missing is not a directory"),
    ],
)
def test_options_that_would_stop_archiving_or_be_ignored_are_refused(tmp_path: Path, more: str, message: str) -> None:
    needed("pgbackrest")
    run(*CREATE, "--repository", str(tmp_path))
    (second := tmp_path / "second").mkdir()
    write_options(second)
    run("renew")
    pgbackrest_file.check(read("db1"), None, USER)
    name, value = more.split("=")
    describe(pgbackrest=described()["pgbackrest"] | {name: value})
    run("renew")
    with pytest.raises(SetupError, match=message):
        pgbackrest_file.check(read("db1"), None, USER)


def test_backups_from_a_standby_are_a_choice_that_admits_only_the_present_members() -> None:
    run(*CREATE, "--repository", "/backup", "--witness", "w=192.0.2.20")
    before, server = install_files(), Path("etc/pgbackrest-server.conf")
    assert not server.exists()
    assert "--backup-from standby" in run("set-repository", "/backup", "--backup-port", "9000", code=1).output
    run("set-repository", "/backup", "--backup-from", "standby")
    run("set-repository", "/backup", "--keep-days", "3")
    run("remove-member", "db3")
    install_files(before=before)
    assert read("db1").format == 3
    assert [line for line in server.read_text().split() if "auth" in line] == [
        "tls-server-auth=db1=batman",
        "tls-server-auth=db2=batman",
    ]
    assert yaml.safe_load(Path("etc/patroni.yml").read_text())["backup"]["server"] == "192.0.2.11:8432"
