"""The rounds in which patroni_clone is deliberately worse in one respect."""

from __future__ import annotations

from dataclasses import dataclass
from fnmatch import fnmatchcase

from .tables import Round

PAGES = "docs/reference/differences.md", "CHANGELOG.md"


@dataclass(frozen=True)
class Accepted:
    rounds: str
    """A pattern for the names of the rounds."""
    reference: str
    """A pattern for the program that is better, with its version."""
    fields: tuple[str, ...]
    reason: str
    """The loss that the difference prevents, or the outage that it shortens."""
    quote: str
    """The text that documents the difference on one of `PAGES`."""

    def covers(self, each: Round, reference: str, field: str) -> bool:
        return each.matches(self.rounds) and fnmatchcase(reference, self.reference) and field in self.fields


ACCEPTED = (
    Accepted(
        rounds="*/*ing-archive/full-disk",
        reference="patroni_clone-1.8.0",
        fields=("archive_gaps",),
        reason="The former primary can serve as a standby again, which ends the outage of a strict pair.",
        quote="[gives that WAL up](docs/incidents.md#a-failing-archive-has-filled-the-disk) if copies do not fit",
    ),
    Accepted(  # Patroni can leave the same gap, although its record of this round has none.
        rounds="async-pair/hanging-archive/full-disk",
        reference="patroni-*",
        fields=("archive_gaps",),
        reason="The former primary serves as a standby again without waiting for the repair of the archive.",
        quote="[gives that WAL up](docs/incidents.md#a-failing-archive-has-filled-the-disk) if copies do not fit",
    ),
    *(
        Accepted(
            rounds=f"{site}/hanging-archive/long-recovery",
            reference="patroni-*",
            fields=("standbys",),
            reason="The crash failover ends the outage without waiting for the recovery.",
            quote="A hanging archive then delays the rejoin of the former primary",
        )
        for site in ("quorum", "async-pair")
    ),
    *(
        Accepted(
            rounds=f"{site}/*-archive/closed-port",
            reference="patroni-*",
            fields=("lost_sessions",),
            reason="The step-down ends the idle sessions, but writes resume even if the port stays closed.",
            quote="That step-down also ends the sessions that were open before the port was closed.",
        )
        for site in ("quorum", "strict-pair")
    ),
    *(
        Accepted(
            rounds=f"{site}/hanging-archive/closed-port",
            reference="patroni-*",
            fields=fields,
            reason="With the step-down, the outage ends even if the port stays closed.",
            quote="If the archive hangs too, the former primary needs about a minute to rejoin",
        )
        for site, fields in (("quorum", ("standbys",)), ("strict-pair", ("standbys", "outage", "haproxy_outage")))
    ),
    Accepted(
        rounds="*/refusing-pre-promote/full-disk",
        reference="*",
        fields=("standbys", "outage", "haproxy_outage"),
        reason="A former primary that ignored the refusal could become a second primary, whose commits would be lost.",
        quote="A primary that has stepped down for a full disk is promoted again only if its `pre_promote` succeeds",
    ),
)
