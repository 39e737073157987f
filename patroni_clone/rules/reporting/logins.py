"""Turn a member's remarks about a refused PostgreSQL login into problems that name the cause and its remedy."""

from __future__ import annotations

from collections.abc import Iterator

from ...domain.cluster import Member
from ...domain.diagnosis import REPLICATION_REFUSED, SUPERUSER_REFUSED, CheckResult, MemberFacts, error


def is_about_login(remark: str) -> bool:
    return remark.startswith((SUPERUSER_REFUSED, REPLICATION_REFUSED))


def locked_out(facts: MemberFacts | None) -> bool:
    """Return True if the daemon cannot log in to its own server, so that it knows nothing about replication."""
    return facts is not None and any(remark.startswith(SUPERUSER_REFUSED) for remark in _remarks(facts))


def refused_logins(member: Member, facts: MemberFacts) -> Iterator[CheckResult]:
    """Yield an error for each login that a server refuses. `member` has the current state."""
    for remark in _remarks(facts):
        advice, _, refusal = remark.partition(": ")
        if remark.startswith(SUPERUSER_REFUSED):
            text = f"is not monitored, because PostgreSQL refuses its daemon's superuser login ({refusal})"
            yield error("members", text, _remedy("superuser", refusal), member.name)
        elif remark.startswith(REPLICATION_REFUSED) and member.replication_state != "streaming":
            cause = advice.removeprefix(REPLICATION_REFUSED).partition(". ")[0].strip()
            text = f"does not stream, because {cause} ({refusal})"
            yield error("members", text, _remedy("replication", refusal), member.name)


def _remarks(facts: MemberFacts) -> tuple[str, ...]:
    return tuple(facts.remarks or facts.member.remarks)


def _remedy(login: str, refusal: str) -> str:
    setting, reload = f"postgresql.authentication.{login}", "and run: patronictl reload CLUSTER"
    if "password" in refusal:
        return (
            "If the password was changed in the database, change it back with ALTER ROLE on the primary. Otherwise "
            f"correct {setting} in the configuration file of this member, {reload}"
        )
    if "pg_hba.conf" in refusal:
        return f"Allow this connection in postgresql.pg_hba on every member, {reload}"
    return f"Correct the role on the primary. If the role is right, correct {setting} or postgresql.pg_hba, {reload}"
