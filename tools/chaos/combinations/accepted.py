"""The rounds in which patroni_clone is deliberately worse in one respect."""

from collections.abc import Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase

from .cluster import DISK_MEGABYTES, SEGMENT_BYTES
from .tables import Round

PAGES = "docs/reference/differences.md", "CHANGELOG.md"
_SEGMENTS_ON_DISK = (DISK_MEGABYTES << 20) // SEGMENT_BYTES


@dataclass(frozen=True)
class Accepted:
    rounds: str
    """A pattern for the names of the rounds."""
    reference: str
    """A pattern for the program that is better, with its version."""
    bounds: Mapping[str, int]
    """The largest accepted difference in each field of the outcome."""
    reason: str
    """The loss that the difference prevents, or the outage that it shortens."""
    quote: str
    """The text that documents the difference on one of `PAGES`."""

    def covers(self, each: Round, reference: str, field: str, difference: float) -> bool:
        applies = each.matches(self.rounds) and fnmatchcase(reference, self.reference)
        return applies and field in self.bounds and difference <= self.bounds[field]


ACCEPTED = (
    Accepted(
        rounds="sync-pair/*/*-checkpoint*",
        reference="patroni_clone-2.0.0",
        bounds={"outage": 40, "haproxy_outage": 40},
        reason="That release promotes a standby that lacks acknowledged commits.",
        quote="If the primary fails before commits wait, the cluster now waits for its return",
    ),
    Accepted(  # This happens only if the idle sessions share a pooler with the writer.
        rounds="pooled-quorum/sound-archive/isolated-daemon",
        reference="patroni_clone-2.0.0",
        bounds={"lost_sessions": 5},
        reason="That release leaves the application on the former primary, where it cannot write.",
        quote="Before PgBouncer 1.24, that disconnects all clients of the database.",
    ),
    Accepted(
        rounds="*/*ing-archive/full-disk",
        reference="patroni_clone-1.8.0",
        bounds={"archive_gaps": _SEGMENTS_ON_DISK},
        reason="The former primary can serve as a standby again, which ends the outage of a strict pair.",
        quote="[gives that WAL up](docs/incidents.md#a-failing-archive-has-filled-the-disk) if copies do not fit",
    ),
    Accepted(  # Patroni can leave the same gap, although its record of this round has none.
        rounds="async-pair/hanging-archive/full-disk",
        reference="patroni-*",
        bounds={"archive_gaps": _SEGMENTS_ON_DISK},
        reason="The former primary serves as a standby again without waiting for the repair of the archive.",
        quote="[gives that WAL up](docs/incidents.md#a-failing-archive-has-filled-the-disk) if copies do not fit",
    ),
    Accepted(  # This happens only if the power fails between a commit and its arrival on the standby.
        rounds="async-pair/hanging-archive/site-power-failure",
        reference="patroni-*",
        bounds={"outage": 65, "haproxy_outage": 65},
        reason="The standby would be promoted without a commit that the former primary has.",
        quote="If it lacks a commit, it also waits for that member's `restore_command`.",
    ),
    *(
        Accepted(
            rounds=f"{site}/hanging-archive/long-recovery",
            reference="patroni-*",
            bounds={"standbys": 1},
            reason="The crash failover ends the outage without waiting for the recovery.",
            quote="A hanging archive then delays the rejoin of the former primary",
        )
        for site in ("quorum", "async-pair")
    ),
    *(
        Accepted(
            rounds=f"{site}/*-archive/closed-port",
            reference="patroni-*",
            bounds={"lost_sessions": 5},
            reason="The step-down ends the idle sessions, but writes resume even if the port stays closed.",
            quote="That step-down also ends the sessions that were open before the port was closed.",
        )
        for site in ("quorum", "strict-pair")
    ),
    *(
        Accepted(
            rounds=f"{site}/hanging-archive/closed-port",
            reference="patroni-*",
            bounds={"standbys": 1, **outages},
            reason="With the step-down, the outage ends even if the port stays closed.",
            quote="If the archive hangs too, the former primary needs about a minute to rejoin",
        )
        for site, outages in (("quorum", {}), ("strict-pair", {"outage": 60, "haproxy_outage": 60}))
    ),
)
