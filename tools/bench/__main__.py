"""Measures write outages, memory and commands, on an idle and on a busy database, and beside Patroni.

Each round is printed and appended to the results file. The exit status is 1 if a round has failed, or if patroni_clone
has lost a commit in a synchronous mode, was demoted by a harmless fault or has raised a false alarm.
docs/development/benchmarks.md describes the method.
"""

import argparse
import itertools
import os
import sys
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from testbed.clusters.bridged import ROOT, create_switch
from testbed.postgresql.postgres import bin_dir, programs_in

from .backups import BackupCluster
from .cluster import FLOOR, MODES, OURS, PATRONI, Cluster
from .events import EVENTS
from .floor import FloorCluster
from .large import OUTAGES, LargeRound
from .options import add_common, parse, run_isolated
from .results import record, tables
from .rounds import ALARMS, DEMOTIONS, LOST, Figures, Round, commands, footprint
from .setup_cluster import SetupCluster
from .steady import STEADY, populate
from .subscription import subscription
from .throughput import COMPARISONS, compare
from .wire import delayed

_WITHOUT_FAULT = {"footprint": footprint, "commands": commands, "subscription": subscription}
_LARGE_EVENTS = (*OUTAGES, *COMPARISONS)


def some_of(*choices: str) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        if unknown := set(text.split(",")) - set(choices):
            raise argparse.ArgumentTypeError(f"{', '.join(unknown)} is not one of {', '.join(choices)}")
        return text.split(",")

    return parse


def parse_row(text: str) -> list[tuple[str, str]]:
    name, _, modes = text.partition(":")
    return [
        (each, mode)
        for each in some_of(*EVENTS, *_WITHOUT_FAULT, *STEADY)(name)
        for mode in (some_of(*MODES)(modes) if modes else EVENTS[each].modes if each in EVENTS else ["async"])
    ]


def _parse_large_row(text: str) -> list[tuple[str, str]]:
    name, _, modes = text.partition(":")
    return list(itertools.product(some_of(*_LARGE_EVENTS)(name), some_of(*MODES)(modes or "quorum-strict")))


def _add_large_options(parser: argparse.ArgumentParser) -> None:
    changed = "The defaults are PostgreSQL 18, quorum-strict, --rounds 3, --seconds 15 and --scale 137, which is 2 GB."
    add = parser.add_argument_group("the large profile", changed).add_argument
    add("--files", type=int, default=20000, help="files of tables and indexes (default 20000)")
    add("--spare-wal", type=int, default=2048, metavar="MB", help="recycled WAL on each standby (default 2048)")
    add("--connections", type=int, default=500, help="idle sessions on the primary (default 500)")
    add("--backlog", type=int, default=250, metavar="MB", help="WAL that the candidate must replay (default 250)")
    fetched = Path(os.environ.get("PATRONI_TEST_SERVERS", ""), "18/bin")
    programs = fetched if fetched.is_dir() else Path("/usr/lib/postgresql/18/bin")
    parser.set_defaults(rounds=3, seconds=15, scale=137, database=["large"], bin_dir=programs)


def parse_arguments() -> argparse.Namespace:
    profile = argparse.ArgumentParser(prog="scripts/bench", add_help=False)
    profile.add_argument("--profile", choices=("small", "large"), help="also cache, cost, interfaces and kubernetes")
    large = profile.parse_known_args()[0].profile == "large"
    parser = argparse.ArgumentParser(prog="scripts/bench", description=__doc__, parents=[profile])
    parser.set_defaults(large=large, files=0, connections=0)
    add = parser.add_argument
    row_type, names = (_parse_large_row, _LARGE_EVENTS) if large else (parse_row, (*_WITHOUT_FAULT, *STEADY, *EVENTS))
    add("rows", nargs="*", type=row_type, metavar="EVENT[:MODE,...]", help=f"{', '.join(names)}; {', '.join(MODES)}")
    add("--rounds", type=int, default=5, help="rounds of each row (default 5)")
    add("--alternate", action="store_true", help="change the program after each round, which gets a new cluster")
    add("--database", type=some_of("idle", "busy"), default="idle,busy", help="idle, busy or both (default)")
    add("--scale", type=int, default=50, help="pgbench scale of the busy database (default 50)")
    add("--load", type=float, default=120, help="seconds of load before a switchover or crash (default 120)")
    add("--wal", type=int, default=0, metavar="MB", help="continue each load until it has written this much WAL")
    add("--short-load", type=float, help="seconds of load before the other events (default: as --load)")
    add("--seconds", type=float, default=60, help="duration of a harmless fault or a measurement (default 60)")
    add("--settle", type=float, default=90, help="seconds of load after new settings (default 90)")
    add("--extra-databases", type=int, default=0, metavar="N", help="further databases for application (default 0)")
    add("--extra-tables", type=int, default=0, metavar="N", help="empty tables in all of them together (default 0)")
    add("--limit", type=float, default=120, help="seconds after which an outage is recorded as inf (default 120)")
    add("--failover-time", type=int, choices=(5, 10, 30), default=10, help="choice for patroni_clone (default 10)")
    add("--dcs", choices=("etcd3", "raft"), default="etcd3", help="the DCS on the members (default etcd3)")
    add("--members", type=int, choices=(2, 3), default=3, help="with 2, the third machine runs only etcd (default 3)")
    add("--setup", action="store_true", help="use the configuration of patronictl setup --dcs new-etcd, with TLS")
    add("--backups", action="store_true", help="with --setup, enable backups, so that pgBackRest archives the WAL")
    add("--floor", action="store_true", help="with --setup, also measure a switchover by a script without a DCS")
    add("--latency", type=float, default=0, metavar="MS", help="round-trip time between the machines (default 0)")
    add("--loss", type=float, default=0, metavar="PERCENT", help="packet loss between the machines (default 0)")
    add("--tables", type=Path, nargs="+", metavar="FILE", help="only print the tables of these results files")
    add_common(parser, "build/bench.jsonl")
    if large:
        _add_large_options(parser)
    options = parse(parser)
    if options.bin_dir and not options.tables and not Path(options.bin_dir, "pgbench").exists():
        parser.error(f"{options.bin_dir} has no pgbench; name the directory of PostgreSQL's programs with --bin-dir")
    usual = [name for name in names if options.setup or not name.startswith(("machine-settled", "port-"))]
    options.rows = [row for rows in options.rows or map(row_type, usual) for row in rows]
    options.own_disks = any(EVENTS[name].own_disks for name, _ in options.rows if name in EVENTS)
    if missing := [str(file) for file in options.tables or () if not file.is_file()]:
        parser.error(f"there is no results file {', '.join(missing)}")
    if not 0 <= options.wal <= 8000:
        parser.error("--wal must be between 0 and 8000, because more WAL starts a checkpoint")
    if not (0 <= options.latency <= 1000 and 0 <= options.loss < 100):
        parser.error("--latency must be between 0 and 1000, and --loss at least 0 and below 100")
    if min(options.settle, options.extra_databases, options.extra_tables) < 0:
        parser.error("--settle, --extra-databases and --extra-tables must be at least 0")
    if (options.setup or options.members < 3) and options.dcs != "etcd3":
        parser.error("--setup and --members 2 need etcd, so omit --dcs")
    if options.backups and (not options.setup or PATRONI in options.programs):
        parser.error("--backups needs --setup, and Patroni has no backups")
    if options.floor and (not options.setup or options.backups or large):
        parser.error("--floor needs --setup, and works neither with --backups nor with the large profile")
    if any(name not in usual for name, _ in options.rows):
        parser.error("machine-settled and the closed ports need --setup, because they depend on its configuration")
    if options.own_disks and not ROOT and not options.tables:
        parser.error("the disk faults and hung-server need root; run as root, or name other events")
    return options


def measure(cluster: Cluster, result: dict[str, Any]) -> Figures:
    options, name = cluster.options, result["event"]
    for machine in cluster.members:
        with machine.log_file.open("a") as log:
            log.write(f"==== {name} {result['mode']} {result['database']}, round {result['round']}\n")
    primary = cluster.prepare(result["mode"], result["failover time"])
    if name in _WITHOUT_FAULT:
        return _WITHOUT_FAULT[name](cluster, primary)
    if name in STEADY:
        return STEADY[name](cluster, primary)
    if name in COMPARISONS:
        return compare(cluster, name, result["round"])
    phase = (result["round"] - 0.5) / options.rounds
    if options.large:
        return LargeRound(cluster, primary, name, phase).run()
    return Round(cluster, primary, EVENTS[name], result["load"], phase).run()


def plan(options: argparse.Namespace, program: str) -> list[dict[str, Any]]:
    """Return the rounds of one program, without their figures."""
    rounds = []
    for database, (name, mode) in itertools.product(options.database, options.rows):
        event = EVENTS.get(name)
        if (event is None and database != options.database[0]) or (name in COMPARISONS and program != OURS):
            continue
        if program == FLOOR and name != "switchover":
            continue
        depends_on_wal = event and event.expect in ("switchover", "recovery")
        seconds = options.load if depends_on_wal or options.short_load is None else options.short_load
        seconds = seconds if event and database == "busy" else 0
        row = {"program": program, "event": name, "mode": mode, "dcs": options.dcs, "load": seconds}
        row["network"] = f"{options.latency:g} ms, {options.loss:g}% loss{', TLS' * options.setup}"
        row["network"] += ", two members" * (options.members < 3)
        amount = f"{options.wal} MB" if options.wal else f"{seconds:g} s"
        row["database"] = f"busy (scale {options.scale}, {amount})" if seconds else "idle"
        if name in STEADY:
            extras = f"{options.extra_databases} extra databases, {options.extra_tables} extra tables"
            row["database"] = f"scale {options.scale}, {extras}"
        if options.large:
            sizes = f"{options.files} files, {options.spare_wal} MB of WAL, {options.connections} sessions"
            row["database"] = f"scale {options.scale}" if name in COMPARISONS else sizes
        row["database"] += ", with backups" * options.backups
        row["failover time"] = (event and event.failover_time) or options.failover_time
        rounds += [{**row, "round": number + 1, "figures": {}} for number in range(options.rounds)]
    return rounds


def turns(options: argparse.Namespace) -> list[tuple[str, list[dict[str, Any]]]]:
    """Return the programs in the order in which they run, each with the rounds of one cluster."""
    plans = [(program, plan(options, program)) for program in options.programs]
    if not options.alternate:
        return plans
    numbers = range(1, options.rounds + 1)
    return [(program, [each for each in rounds if each["round"] == n]) for n in numbers for program, rounds in plans]


def run_program(options: argparse.Namespace, program: str, rounds: list[dict[str, Any]]) -> bool:
    """Run the rounds on one cluster, and return True if all went well.

    The cluster is replaced after a failed round, and if a round needs other data."""
    passed, cluster, content = True, None, (0, 0, False)
    with ExitStack() as cleanup:
        for result in rounds:
            begun = time.monotonic()
            compares, steady = result["event"] in COMPARISONS, result["event"] in STEADY
            scale = options.scale if compares or steady or "busy" in options.database else 0
            files = 0 if compares else options.files
            needed = (scale, files, steady)
            try:
                if cluster is None or needed != content:
                    cleanup.close()
                    content = needed
                    kind = BackupCluster if options.backups else SetupCluster if options.setup else Cluster
                    kind = FloorCluster if program == FLOOR else kind
                    cluster = kind(program, options, cleanup, own_disks=options.own_disks)
                    cluster.bootstrap(scale, files)
                    if steady:
                        populate(cluster)
                    if options.latency or options.loss:
                        log = cluster.logs / "packets.log"
                        cleanup.enter_context(delayed(cluster.members, options.latency, options.loss, log))
                result["figures"] = measure(cluster, result)
            except Exception as error:
                traceback.print_exc()
                result["error"] = f"{type(error).__name__}: {error}"
            result |= {"at": time.strftime("%X"), "took": round(time.monotonic() - begun)}
            record(options.results, {**result, "logs": str(cluster and cluster.logs)})
            figures = result["figures"]
            harm = figures.get(DEMOTIONS) or figures.get(ALARMS) or (result["mode"] != "async" and figures.get(LOST))
            passed = passed and "error" not in result and not (harm and program == OURS)
            if "error" in result:
                cleanup.close()
                cluster = None
    return passed


def main() -> int:
    options = parse_arguments()
    if options.work:
        create_switch(options.work)
        with programs_in(str(options.bin_dir or bin_dir())):
            return sum(not run_program(options, *turn) for turn in turns(options)) and 1
    if not options.tables:
        return run_isolated("tools.bench", options)
    print(tables(options.tables))
    return 0


if __name__ == "__main__":
    sys.exit(main())
