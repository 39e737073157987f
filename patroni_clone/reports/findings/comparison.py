"""Report the access rules and parameters of a standby that differ from the primary's, and so change in a failover.

The members publish only fingerprints, which are digests of these values. `probes.fingerprint` omits what may differ."""

from collections.abc import Iterator, Sequence

from ...domain.advice import AccessRules, advice, patronictl
from ...domain.reporting.diagnosis import CheckResult, Effect, Topic
from ...domain.reporting.fingerprint import HBA, SETTINGS, AccessRule, Parameter
from ...domain.reporting.inspection import Inspection
from .situation import Situation, listed

_ROLLING_SECONDS = 10.0
"""A changed setting is compared only after this time, so that the change can reach all members."""
_SHOWN = 5
_READ_ONLY = "default_transaction_read_only"
_RULES, _PARAMETERS = Topic("pg_hba"), Topic("parameters")
_SAME_RULES = advice(
    t"Give all members the same pg_hba and pg_ident rules, beginning with {AccessRules('{member}')}, and reload "
    t"them. In a cluster from `patronictl setup`, add your rules to cluster.yml in the setup directory, and run: "
    t"{patronictl('setup apply')}"
)
_SAME_PARAMETERS = advice(
    t"If all members need the member's own value, first set it with {patronictl('edit-config')}. Remove it with ALTER "
    t"SYSTEM RESET or from the member's files, and reload the member"
)
_RULES_TEXT = "{difference}, so it may {treat} clients after a failover"
_OTHER_RULES = _RULES.warning("access_rules", Effect.NONE, _RULES_TEXT, _SAME_RULES)
_LOCKS_OUT = _RULES.warning(
    "successor_locks_out", Effect.AFTER_FAILURE, _RULES_TEXT, _SAME_RULES, "access_rules", uncertain=True
)
_OTHER_PARAMETERS = _PARAMETERS.warning(
    "parameters_differ", Effect.NONE, "would change parameters after a failover: {differences}", _SAME_PARAMETERS
)
_STOPS_WRITES = _PARAMETERS.warning(
    "successor_refuses_writes", Effect.AFTER_FAILURE, "would {harm} as the primary ({difference})", _SAME_PARAMETERS
)


def differences(now: Situation, name: str) -> Iterator[CheckResult]:
    """Report how this member would treat the clients differently if it replaced the leader."""
    standby, leader = now.facts.get(name), now.facts.get(now.cluster.leader_name or "")
    if standby is None or leader is None or standby.member.tags.nofailover:
        return
    own, primary = standby.inspection.fingerprint, leader.inspection.fingerprint
    if own is None or primary is None or own.key_id != primary.key_id:
        return
    skipped = {*own.exempt, *primary.exempt, *_recently_changed(standby.inspection, leader.inspection)}
    # A harmful difference degrades only a cluster from `patronictl setup`. Elsewhere it is a plain warning.
    degrades = (own.from_setup or primary.from_setup) and not now.standby_cluster
    for file in sorted(own.rules.keys() & primary.rules.keys() - skipped):
        text, refuses = _compare_rules(file, own.rules[file], primary.rules[file])
        if text:
            finding = _LOCKS_OUT if refuses and degrades else _OTHER_RULES
            yield finding(name, difference=text, treat="refuse" if refuses else "admit or refuse other")
    others = []
    for parameter in sorted({*own.parameters, *primary.parameters} - skipped):
        here, there = (each.parameters.get(parameter, Parameter()) for each in (own, primary))
        # Only a server that has loaded a library knows the types and defaults of its parameters.
        if here.digest == there.digest or ("." in parameter and "shared_preload_libraries" in skipped):
            continue
        text = f"{parameter} {_describe(here, there, leader.name)}"
        if degrades and parameter == _READ_ONLY and here.digest:  # A digest means that the value is not the default.
            yield _STOPS_WRITES(name, harm="make sessions read-only", difference=text)
        elif degrades and parameter == "ssl" and not here.digest:
            yield _STOPS_WRITES(name, harm="refuse clients that use TLS", difference=text)
        else:
            others.append(text)
    if others:
        yield _OTHER_PARAMETERS(name, differences="; ".join(_abridged(others)))


def _recently_changed(*sides: Inspection) -> Iterator[str]:
    """Yield the parameters and files whose last change may not have reached both fingerprints yet.

    `age` is the age of a fingerprint, so the change happened `age + seconds` ago. Both fingerprints must have been
    taken at least `_ROLLING_SECONDS` after it."""
    ages = [side.ages.get(SETTINGS, 0.0) for side in sides]
    for side, age in zip(sides, ages, strict=True):
        changes = side.fingerprint.unchanged_for if side.fingerprint else {}
        yield from (name for name, seconds in changes.items() if age + seconds < max(ages) + _ROLLING_SECONDS)


def _compare_rules(file: str, own: Sequence[AccessRule], primary: Sequence[AccessRule]) -> tuple[str, bool]:
    """Describe the most serious difference, and return whether the standby may refuse a client that the primary admits.

    `own` has the standby's rules. Clients may be refused if it lacks a rule that admits them, or if one of its `reject`
    rules precedes such a rule and does not on the primary. Other missing, added or reordered rules are less serious."""
    without_address = {rule.digest: rule.for_members for rule in (*own, *primary) if rule.for_members}
    on_standby: dict[str, AccessRule] = {}
    on_primary: dict[str, AccessRule] = {}
    for distinct, rules in ((on_standby, own), (on_primary, primary)):  # Members' addresses count as equal.
        for rule in rules:
            distinct.setdefault(without_address.get(rule.digest, rule.digest), rule)
    missing = [rule for key, rule in on_primary.items() if key not in on_standby]
    if admitting := [rule.line for rule in missing if not rule.rejects]:
        return f"lacks {_lines(admitting)} of the primary's {file}", True
    own_order, primary_order = list(on_standby), list(on_primary)
    for position, (key, rule) in enumerate(on_standby.items()):
        if rule.rejects:  # The first match wins, so check which of the primary's rules this one wrongly precedes.
            should_precede = primary_order[: primary_order.index(key)] if key in on_primary else primary_order
            overtaken = set(should_precede).intersection(own_order[position:])
            if any(not on_primary[other].rejects for other in overtaken):
                return f"has a reject rule in line {rule.line} of its {file}, where the primary has none", True
    if missing:
        return f"lacks {_lines([rule.line for rule in missing])} of the primary's {file}", False
    if added := [rule.line for key, rule in on_standby.items() if key not in on_primary]:
        return f"has {_lines(added)} in its {file}, which the primary lacks", False
    if file == HBA and own_order != primary_order:
        return f"has the rules of the primary's {file} in another order", False
    return "", False


def _describe(here: Parameter, there: Parameter, leader: str) -> str:
    if here.altered != there.altered:
        return f"is set by ALTER SYSTEM {'there, but not' if here.altered else 'only'} on {leader}"
    if here.altered:
        return f"is set by ALTER SYSTEM to another value than on {leader}"
    if here.digest and there.digest:
        return f"is configured differently on {leader}"
    return f"has its default value {'only' if here.digest else 'there, but not'} on {leader}"


def _lines(numbers: Sequence[int]) -> str:
    return f"line{'s' * (len(numbers) > 1)} {listed(_abridged([str(number) for number in numbers]))}"


def _abridged(items: list[str]) -> list[str]:
    return items if len(items) <= _SHOWN else [*items[:_SHOWN], f"{len(items) - _SHOWN} more"]
