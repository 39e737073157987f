"""What must hold after every operation."""

import json
import re

from tests.support.life.application import ROWS, SLOT, VIRTUAL_IP, numbers
from tests.support.life.cluster import Cluster, in_parallel
from tests.support.life.move import MovedCluster

_FILES = "find /etc/patroni /etc/pgbackrest /etc/systemd/system -type f | sort | xargs md5sum"
_RUN_CRON_JOB = """
rm -f /run/crond.reboot /run/dumped
systemctl restart cron
until [ -s /run/dumped ]; do sleep 0.1; done
cat /run/dump.log
exit $(cat /run/dumped)
"""
"""The job is scheduled for the first start of cron, so that the test does not have to wait for a full minute."""
_SLOT_FATE = f"""
SELECT 'dropped' WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{SLOT}')
 UNION SELECT 'checked' FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid
        WHERE slot_name = '{SLOT}' AND backend_start < now() - interval '2 seconds'
"""


def assert_intact(cluster: Cluster) -> None:
    cluster.application.await_commits()
    _resubscribe_if_ahead(cluster)
    rows = _assert_exact_ledger(cluster)
    _assert_replicated(cluster, rows)
    _assert_subscribed(cluster, rows)
    _assert_pooled(cluster, rows)
    _assert_locale_and_library(cluster)
    assert_healthy(cluster)
    _assert_dumped(cluster, rows)
    if isinstance(cluster, MovedCluster):
        cluster.assert_independent()
    in_parallel(lambda check: check(cluster), [_assert_new_backup_verifies, _assert_nothing_to_apply])
    cluster.collect_logs()
    for path in cluster.logs.glob("*.log"):
        before, found, after = path.read_text(errors="replace").partition("Traceback")
        assert not found, f"{before[-500:]}{found}{after[:5000]}"


def assert_fails_over(cluster: Cluster) -> None:
    """Cut the primary's power as soon as `status` reports `healthy`. Another member must continue with all rows.

    The loss of a standby would prove less, because commits continue for a while even if the DCS has no majority."""
    _resubscribe_if_ahead(cluster)
    assert_healthy(cluster)
    cluster.application.await_commits()
    with cluster.without_power(cluster.members[cluster.primary()]):
        cluster.application.await_commits()
        _assert_exact_ledger(cluster)
    _resubscribe_if_ahead(cluster)


def _resubscribe_if_ahead(cluster: Cluster) -> None:
    """Set the subscriber up again if it has read WAL that a failover has lost. No other cause may cost its slot."""
    if not cluster.application.subscribed:
        return
    primary = cluster.members[cluster.primary()]
    if "dropped" in primary.wait_for(f'{cluster.psql()} -c "{_SLOT_FATE}" | grep .', 300, interval=1):
        primary.wait_for("journalctl -b -u patroni | grep 'so the slot has been dropped'")
        cluster.note("The subscriber was ahead of the new primary, and is set up again.")
        cluster.application.unsubscribe()
        cluster.application.subscribe(create_slot=True)


def assert_serves_readers(cluster: Cluster) -> None:
    """Every member has a client that reads. Those of new machines are started here."""
    query = "SELECT query FROM pg_stat_activity WHERE application_name = 'reader'"
    for machine in cluster.members.values():
        cluster.application.start_reader(machine.address)
        machine.wait_for(f'{cluster.psql()} -c "{query}" | grep orders')


def _assert_exact_ledger(cluster: Cluster) -> set[int]:
    """Return the stored rows. The writer continues, so the ledger is read both before and after the table."""
    ledger = cluster.application.ledger
    required = ledger.required()
    stored = cluster.application.stored_rows()
    assert required <= stored, f"Acknowledged rows are lost: {sorted(required - stored)}"
    assert stored <= ledger.allowed(), f"Discarded rows exist: {sorted(stored - ledger.allowed())}"
    cluster.note(f"The ledger is exact, with {len(stored)} rows.")
    return stored


def _assert_replicated(cluster: Cluster, rows: set[int]) -> None:
    """Every member has exactly these rows, the tablespace and the subscriber's slot."""
    last = max(rows)
    ready = f"SELECT 1 FROM orders, pg_replication_slots WHERE id = {last} AND slot_name = '{SLOT}'"
    location = "SELECT pg_tablespace_location(reltablespace) FROM pg_class WHERE relname = 'orders'"
    for name, machine in cluster.members.items():
        query = f'{cluster.psql()} -c "{location}" -c "{ROWS} AND id <= {last}"'
        output = machine.wait_for(f'[ "$({cluster.psql()} -c "{ready}")" = 1 ]; {query}', 300, interval=1)
        directory, _, stored = output.partition("\n")
        assert directory == cluster.tablespace, f"{name} has the tablespace in {directory}"
        assert numbers(stored) == rows, f"{name} differs in the rows {sorted(numbers(stored) ^ rows)}"


def _assert_subscribed(cluster: Cluster, rows: set[int]) -> None:
    """Under an earlier release, the subscriber may have kept an unacknowledged commit that a failover has lost."""
    last = max(rows)
    cluster.application.await_subscriber(last)
    lost = {row.number for row in cluster.application.ledger.rows() if not row.acknowledged} - rows
    received = {row for row in cluster.application.subscribed_rows() if row <= last} - lost
    assert received == rows, f"The subscriber differs in the rows {sorted(received ^ rows)}"


def _assert_pooled(cluster: Cluster, rows: set[int]) -> None:
    if json.loads(cluster.home.run("cat /etc/patroni/setup.json"))["plan"].get("pooler"):
        for name, machine in cluster.members.items():
            assert rows <= cluster.application.rows_through_pooler(machine.address), f"The pooler of {name} lacks rows"


def _assert_locale_and_library(cluster: Cluster) -> None:
    query = "SELECT 'a' < 'Z' AND 'Z' < 'ä', count(*) > 0 FROM pg_stat_statements"
    assert set(cluster.on_all(f'{cluster.psql()} -c "{query}"')) == {"t|t"}


def _assert_dumped(cluster: Cluster, rows: set[int]) -> None:
    cluster.on_all(_RUN_CRON_JOB)
    for name, script in zip(cluster.members, cluster.on_all("pg_restore -f - /run/dump"), strict=True):
        dumped = set(map(int, re.findall(r'^(\d+)\t"item"=>"bat"$', script, re.MULTILINE)))
        assert rows <= dumped, f"The dump of {name} lacks the rows {sorted(rows - dumped)}"


def assert_healthy(cluster: Cluster) -> None:
    """`status` names the slot for as long as a standby has no usable copy of it."""
    cluster.note(
        cluster.wait_for(f"set -o pipefail; patronictl status | tee /run/status; ! grep -q {SLOT} /run/status")
    )
    holders = [name for name, machine in cluster.members.items() if machine.run(f"ip address show to {VIRTUAL_IP}")]
    assert holders == [cluster.primary()], f"The virtual address is on {holders}"


def _assert_new_backup_verifies(cluster: Cluster) -> None:
    label = cluster.take_backup()
    assert label in cluster.run("patronictl backup verify"), f"Another backup than {label} was verified"


def _assert_nothing_to_apply(cluster: Cluster) -> None:
    before = cluster.on_all(_FILES)
    output = cluster.run("patronictl setup apply")
    assert "The plan" not in output, output
    assert "Warning" not in output, output
    assert cluster.on_all(_FILES) == before, "apply has changed a file"
