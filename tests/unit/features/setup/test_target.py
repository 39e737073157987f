"""The state that `apply` chooses, when the original directory and a checkout from git take turns."""

import shutil
from pathlib import Path

import pytest

from patroni_clone.features.setup import certificates
from patroni_clone.features.setup.plan import SetupError
from testbed.clusters.setup_directory import CREATE, DIRECTORY, describe, described, files, read, run
from tests.support.held_machines import Machines

JOB = Path("job")
NAMES = ("db1", "db2", "db3")
MEMBERS = {name: f"192.0.2.1{name[-1]}" for name in (*NAMES, "db4")}


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def machines() -> Machines:
    """Return a cluster with an encrypted repository, which has a checkout in `JOB`."""
    Path("word").write_text("hunter2")
    run(*CREATE, "--repository", "/backup", "--passphrase-file", "word")
    machines = Machines()
    machines.apply(DIRECTORY)
    pull()
    return machines


def pull(source: Path = DIRECTORY, destination: Path = JOB) -> None:
    destination.mkdir(exist_ok=True)
    for name in ("cluster.yml", "ca.pem"):
        shutil.copy(source / name, destination)


def test_a_checkout_changes_nothing_and_gets_no_secret(machines: Machines) -> None:
    target = machines.target(JOB)
    assert list(target.bundles().values()) == [read(name) for name in NAMES]
    machines.apply(JOB)
    assert {path.name for path in JOB.iterdir()} == {
        "cluster.yml", "ca.pem", ".gitignore", ".history", "haproxy.cfg", "pg_service.conf",
    }  # fmt: skip


def test_a_higher_generation_changes_the_password_once_and_reaches_the_original(machines: Machines) -> None:
    old = read("db1").secrets
    describe(JOB, generations={"superuser": 2})
    new = machines.apply(JOB).secrets
    assert [name for name in old if old[name] != new[name]] == ["superuser"]
    pull(JOB, DIRECTORY)
    [warning] = machines.target(DIRECTORY).warnings
    assert "do not have the cluster's passwords: secrets/superuser." in warning
    assert machines.apply(JOB).secrets == machines.apply(DIRECTORY).secrets == new
    assert files()["secrets/superuser"].decode() == new["superuser"]
    assert new["superuser"].strip() in files()["secrets/pgpass"].decode()
    run("change-passwords")
    assert machines.target(DIRECTORY).warnings == []


def test_an_edit_of_a_generated_password_is_reported_when_it_is_overwritten(machines: Machines) -> None:
    (DIRECTORY / "secrets/rewind").write_text("mine\n")
    assert "passwords: secrets/rewind. They were edited" in machines.target(DIRECTORY).warnings[0]
    assert "passwords: secrets/rewind. They were edited" in run("continue").output
    assert files()["secrets/rewind"].decode() == read("db1").secrets["rewind"]
    assert "They were edited" not in run("change-passwords").output


def test_replaces_admits_only_the_change_that_it_names(machines: Machines) -> None:
    Path("word").write_text("second")
    run("set-repository", "/backup", "--passphrase-file", "word", "--force")
    machines.apply(DIRECTORY)
    repository = described()["repository"] | {"passphrase": "!secret third"}
    (DIRECTORY / "secrets/third").write_text("third\n")
    describe(repository=repository)
    with pytest.raises(SetupError, match=r"replaces: /backup with backup-passphrase-1$"):
        machines.target(DIRECTORY)
    describe(repository=repository | {"replaces": "/backup with backup-passphrase-1"})
    assert machines.apply(DIRECTORY).secrets["backup-passphrase"] == "third\n"
    (DIRECTORY / "secrets/third").write_text("fourth\n")
    assert "Restore it, or use a new name" in run("continue", code=1).output


def test_another_copy_repeats_an_interrupted_change_with_the_pending_password(machines: Machines) -> None:
    run("change-passwords", "superuser")
    pull()
    interrupted = machines.target(JOB)
    interrupted.store()
    machines.take_ledger(interrupted)
    assert interrupted.state.secrets["superuser"] != read("db1").secrets["superuser"]
    assert machines.apply(DIRECTORY).secrets == interrupted.state.secrets == read("db1").secrets


def test_bundles_that_were_partly_installed_by_hand_are_completed(machines: Machines) -> None:
    run("change-passwords", "superuser")
    written = [read(name) for name in NAMES]
    assert list(machines.target(DIRECTORY).bundles().values()) == written
    machines.install(read("db2"))
    pull()
    assert list(machines.target(JOB).bundles().values()) == written


def test_a_change_of_a_password_that_is_withdrawn_before_apply_is_not_installed(machines: Machines) -> None:
    old = read("db1").secrets
    run("change-passwords", "superuser")
    pull(JOB, DIRECTORY)
    assert machines.apply(DIRECTORY).secrets == old


@pytest.mark.parametrize(
    ("change", "message", "yields_to_force"),
    [
        ("add-clients 10.1.0.0/16", "outdated, because the cluster has revision 1.* set revision to 2", True),
        ("change-passwords rewind", "generations.rewind has already reached 2", False),
        ("renew", "generations.certificates has already reached 2", False),
        ("add-member db4=192.0.2.14", "has the machine db4, which is missing here", False),
        ("set-repository /other --force", "outdated|replaces: /other", False),
    ],
)
def test_an_outdated_checkout_is_refused(machines: Machines, change: str, message: str, yields_to_force: bool) -> None:
    run(*change.split())
    machines.apply(DIRECTORY)
    with pytest.raises(SetupError, match=message):
        machines.target(JOB)
    if yields_to_force:
        assert machines.target(JOB, force=True).state.plan.clients == ("samenet",)
    else:
        with pytest.raises(SetupError, match=message):
            machines.target(JOB, force=True)


def test_an_edit_is_undone_only_with_a_higher_revision(machines: Machines) -> None:
    describe(clients=["all"])
    machines.apply(DIRECTORY)
    describe(JOB, memory="1GB")
    with pytest.raises(SetupError, match=r"undoes a change of clients.* set revision to 1"):
        machines.target(JOB)
    describe(JOB, revision=1)
    assert machines.apply(JOB).plan.clients == ("samenet",)


def test_a_file_with_only_a_part_of_the_later_changes_is_refused(machines: Machines) -> None:
    describe(clients=["all"])
    machines.apply(DIRECTORY)
    describe(memory="1GB")
    machines.apply(DIRECTORY)
    describe(JOB, memory="1GB")
    with pytest.raises(SetupError, match="undoes a change of clients\\."):
        machines.target(JOB)
    assert machines.target(JOB, force=True).state.plan.clients == ("samenet",)


def test_only_the_copy_whose_apply_has_failed_may_take_its_change_back(machines: Machines) -> None:
    describe(JOB, clients=["all"])
    failed = machines.target(JOB)
    failed.store()
    machines.take_ledger(failed)
    with pytest.raises(SetupError, match="undoes a change of clients"):
        machines.target(DIRECTORY)
    pull()
    assert machines.apply(JOB).plan.clients == ("samenet",)


def test_one_directory_is_edited_back_and_forth_but_does_not_undo_the_same_edit_of_another(machines: Machines) -> None:
    for network in ("all", "samenet", "all", "samenet"):
        describe(clients=[network])
        assert machines.target(DIRECTORY).warnings == []
        machines.apply(DIRECTORY)
    machines.apply(JOB)
    describe(JOB, clients=["all"])
    machines.apply(JOB)
    with pytest.raises(SetupError, match="undoes a change of clients"):
        machines.target(DIRECTORY)


def test_the_commands_of_an_outdated_original_do_not_make_it_current(machines: Machines) -> None:
    describe(JOB, clients=["all"])
    machines.apply(JOB)
    run("set-pooler")
    with pytest.raises(SetupError, match="undoes a change of clients"):
        machines.target(DIRECTORY)


@pytest.mark.parametrize("edit", [{}, {"memory": "1GB"}])
def test_a_checkout_whose_commands_have_outrun_the_revision_is_refused(machines: Machines, edit: dict) -> None:
    run("add-clients", "all")
    machines.apply(DIRECTORY)
    for size in ("5", "6"):
        run("set-pooler", "--pool-size", size, "--directory", str(JOB))
    describe(JOB, **edit)
    with pytest.raises(SetupError, match=r"undoes a change of clients.* set revision to 3"):
        machines.target(JOB)
    describe(JOB, revision=3)
    assert machines.target(JOB).warnings == ["cluster.yml undoes a change of clients."]


def test_a_current_checkout_may_undo_the_last_change_and_leave_that_to_a_job(machines: Machines) -> None:
    run("add-clients", "10.1.0.0/16")
    machines.apply(DIRECTORY)
    pull()
    run("remove-clients", "10.1.0.0/16", "--directory", str(JOB))
    run("add-clients", "10.2.0.0/16", "--directory", str(JOB))
    assert machines.target(JOB).warnings == []
    pull(JOB, fresh := Path("fresh"))
    assert machines.apply(fresh).plan.clients == ("samenet", "10.2.0.0/16")


def test_the_first_change_of_a_cluster_without_a_ledger_is_not_undone() -> None:
    """Such a cluster is from an earlier release, or its bundles were installed by hand."""
    run(*CREATE, "--clients", "10.1.0.0/16", "--clients", "10.2.0.0/16")
    machines = Machines()
    for name in NAMES:
        machines.install(read(name))
    pull()
    describe(clients=["10.1.0.0/16"])
    machines.apply(DIRECTORY)
    with pytest.raises(SetupError, match="undoes a change of clients"):
        machines.target(JOB)


def test_a_change_of_the_repository_can_be_withdrawn_before_apply(machines: Machines) -> None:
    old = read("db1")
    run("set-repository", "/other", "--force")
    pull(JOB, DIRECTORY)
    state = machines.apply(DIRECTORY)
    assert (state.plan.repository, state.secrets) == (old.plan.repository, old.secrets)


def test_a_command_may_undo_the_previous_one(machines: Machines) -> None:
    for command in ("set-pooler", "remove-pooler"):
        run(command)
        assert machines.target(DIRECTORY).warnings == []
        assert bool(machines.apply(DIRECTORY).plan.pooler) == (command == "set-pooler")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"members": MEMBERS}, "ca.key is missing, but db4 needs a new certificate"),
        ({"generations": {"certificates": 2}}, "ca.key is missing, but db1 needs a new certificate"),
        ({"repository": None}, "has the repository /backup, which is missing here"),
        ({"repository": {"location": "/backup"}}, "replaces: /backup"),
        ({"local": {"tags": {"a": "!secret new"}}}, "job/secrets/new is missing or empty"),
    ],
)
def test_a_change_that_lacks_a_file_or_loses_backups_is_refused(machines: Machines, keys: dict, message: str) -> None:
    describe(JOB, **keys)
    with pytest.raises(SetupError, match=message):
        machines.target(JOB, force=True)


def test_another_passphrase_from_a_checkout_is_refused_but_the_same_one_is_not(machines: Machines) -> None:
    run("set-repository", "/backup", "--passphrase-file", "word", "--directory", str(JOB))
    assert machines.target(JOB).state.secrets["backup-passphrase"] == "hunter2\n"
    Path("word").write_text("another")
    run("set-repository", "/backup", "--passphrase-file", "word", "--directory", str(JOB), code=1)
    (JOB / "secrets/backup-passphrase-1").write_text("another\n")
    with pytest.raises(SetupError, match="can no longer restore the backups"):
        machines.target(JOB)


def test_a_further_repository_must_be_marked_as_removed(machines: Machines) -> None:
    describe(JOB, pgbackrest={"repo2-path": "/far"})
    machines.apply(JOB)
    describe(JOB, pgbackrest=None)
    with pytest.raises(SetupError, match="repo2: removed"):
        machines.target(JOB, force=True)
    describe(JOB, pgbackrest={"repo2": "removed"}, revision=1)
    assert "pgbackrest" not in machines.apply(JOB).secrets


def test_an_outdated_file_of_a_secret_does_not_replace_the_members_value(machines: Machines) -> None:
    (DIRECTORY / "secrets/backup-passphrase").write_text("outdated\n")
    target = machines.target(DIRECTORY)
    assert target.state.secrets["backup-passphrase"] == "hunter2\n"
    assert "A new value needs a new name" in target.warnings[0]


def test_a_replaced_founder_cannot_create_the_cluster_again(machines: Machines) -> None:
    del machines.holdings["db1"]
    assert not any(member.founder for member in machines.target(DIRECTORY).state.plan.members)


def test_a_checkout_does_not_create_the_cluster_while_a_machine_is_skipped(machines: Machines) -> None:
    del machines.holdings["db1"], machines.holdings["db2"]
    with pytest.raises(SetupError, match="Omit --skip"):
        machines.target(JOB, "db3")


def test_the_state_of_another_cluster_with_the_same_name_is_not_taken(machines: Machines) -> None:
    run(*CREATE, "--directory", "other")
    target = machines.target(Path("other"))
    assert target.installed is None
    assert not set(target.state.secrets.values()) & set(read("db1").secrets.values())


def test_a_handwritten_description_is_enough_for_a_new_cluster() -> None:
    DIRECTORY.mkdir()
    (DIRECTORY / "cluster.yml").write_text(text := f"cluster: batman\nmembers: {MEMBERS}\n")
    plan = Machines().apply(DIRECTORY).plan
    assert (plan.dcs, plan.replication, plan.clients) == ("raft", "quorum-strict", ())
    assert certificates.belongs_together(read("db4").certificate, read("db4").key, files()["ca.pem"].decode())
    assert files()["cluster.yml"].decode() == text


@pytest.mark.parametrize("lacking", ["local", "etcd"])
def test_a_copy_from_git_that_lacks_a_file_with_a_secret_is_refused(lacking: str) -> None:
    """Earlier releases kept such files out of git, and their members have no ledger."""
    Path("ca").write_text(certificates.issue_ca("etcd", certificates.new_key()))
    run(*CREATE, "--etcd-url", "https://192.0.2.5", "--etcd-cacert", "ca")
    describe(local={"tags": {"a": 1}})
    run("continue")
    machines = Machines()
    for name in NAMES:
        machines.install(read(name))
    pull()
    machines.target(JOB)
    describe(JOB, **{lacking: {"urls": described()["etcd"]["urls"]} if lacking == "etcd" else None})
    with pytest.raises(SetupError, match="lacks a change that the members have installed"):
        machines.target(JOB)


@pytest.mark.parametrize("dcs", ["raft", "new-etcd"])
def test_local_settings_pass_the_first_check_in_the_directory_that_has_created_the_cluster(dcs: str) -> None:
    run(*CREATE, "--dcs", dcs)
    describe(local={"tags": {"a": 1}})
    assert "tags" in Machines().apply(DIRECTORY).secrets["settings"]
