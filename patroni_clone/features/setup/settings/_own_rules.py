"""Applies the operator's rules of pg_hba to connections from the members, without disturbing the cluster's own."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any, NamedTuple

from ....domain.values import lookup
from .. import configuration
from .._hba_fields import fields
from ..plan import Plan, is_ip

_PASSWORD_METHODS = ("scram-sha-256", "md5", "password", "trust")
"""The methods that a client of the pooler satisfies, which always presents its password."""


class _Rule(NamedTuple):
    databases: str
    users: str
    address: str
    method: str
    by_password: bool

    @property
    def is_for_all_roles(self) -> bool:
        return "all" in _names(self.users)

    @property
    def is_loopback(self) -> bool:
        with suppress(ValueError):
            return ip_network(self.address, strict=False).is_loopback
        return self.address == "localhost"

    def covers_network_of(self, other: _Rule) -> bool:
        with suppress(ValueError):
            own, inner = (ip_network(rule.address, strict=False) for rule in (self, other))
            return own.overlaps(inner) and own.prefixlen <= inner.prefixlen
        return self.address == other.address

    def may_match_a_member(self, plan: Plan) -> bool:
        with suppress(ValueError):  # Only the server can resolve a name or a keyword.
            network = ip_network(self.address, strict=False)
            return any(network.overlaps(ip_network(each)) for each in configuration.member_addresses(plan))
        return True


def _parse(line: object) -> _Rule | None:
    """Return the fields of a rule that can match a TLS connection."""
    words = fields(str(line))
    if len(words) > 5 and is_ip(words[3]) and is_ip(words[4]):
        mask = ip_address(words[4])  # Python reads an IPv6 mask only as a length.
        words[3:5] = [f"{words[3]}/{mask if mask.version == 4 else int(mask).bit_count()}"]
    if len(words) < 5 or words[0] not in ("host", "hostssl", "hostnogssenc"):
        return None
    return _Rule(words[1], words[2], words[3], words[4], by_password=words[4] in _PASSWORD_METHODS and len(words) == 5)


def ahead_of_general_rules(own: Sequence[Any], plan: Plan) -> list[Any]:
    """Return the rules that the cluster needs, followed by the operator's."""
    if not plan.own_rules_first:
        return [*configuration.member_rules(plan), *own]
    return [*configuration.rules_for_own_roles(plan), *(_with_pooler(own, plan) if plan.pooler else own)]


def _with_pooler(own: Sequence[Any], plan: Plan) -> list[Any]:
    """Keep a rule from refusing the pooler the roles that an earlier rule admits with a password.

    The server sees the pooler's clients under the members' addresses."""
    result: list[Any] = []
    earlier: list[_Rule] = []
    for line in own:
        if rule := _parse(line):
            if not rule.by_password and rule.may_match_a_member(plan):
                # The comment keeps these rules distinct from the general ones, which a merge would leave in place.
                result += [
                    f"hostssl {databases} {each.users} {address} {each.method} # for the pooler"
                    for each in _repeated_before(rule, earlier)
                    if (databases := _common_databases(each, rule))
                    for address in configuration.member_addresses(plan)
                ]
            earlier.append(rule)
        result.append(line)
    return result


def _repeated_before(refusal: _Rule, earlier: Sequence[_Rule]) -> list[_Rule]:
    """Return the rules that must precede `refusal` for the members' addresses, in the operator's order.

    The exceptions that precede a password rule for its network remain exceptions."""
    copies: list[_Rule] = []
    for rule in reversed(earlier):
        if not rule.by_password:
            if any(later.by_password and rule.covers_network_of(later) for later in copies):
                copies.insert(0, rule._replace(method="reject"))
        elif not rule.is_loopback and (users := _exempted_roles(rule, refusal)):  # No pooler is on loopback.
            copies.insert(0, rule._replace(users=users, method="scram-sha-256"))
    return copies


def _exempted_roles(rule: _Rule, refusal: _Rule) -> str:
    """Return the field for the roles that the password rule `rule` exempts from `refusal`.

    A rule that admits all roles overrides only a `reject`, because it would otherwise exempt every role from a method
    such as LDAP."""
    if refusal.method != "reject":
        return rule.users if refusal.is_for_all_roles and not rule.is_for_all_roles else ""
    return ",".join(name for name in _names(rule.users) if refusal.is_for_all_roles or name in _names(refusal.users))


def _common_databases(first: _Rule, second: _Rule) -> str:
    """Return the field for the databases that both rules name. The pooler makes no replication connections."""
    one, other = _names(first.databases), _names(second.databases)
    names = other if "all" in one else one if "all" in other else [name for name in one if name in other]
    return ",".join(name for name in names if name != "replication")


def _names(field: str) -> list[str]:
    return re.findall(r'(?:"[^"]*"|[^\s,"])+', field)


def with_narrowed_rules(config: Mapping[str, Any], installed: Any, plan: Plan) -> dict[str, Any]:
    """Return `config` with rules for the cluster's own roles in place of the `installed` ones for all roles.

    The new order moves the rules for all roles behind the settings. A member's own rule must not move with them."""
    rules = lookup(config, "postgresql.pg_hba")
    if not (isinstance(rules, list) and isinstance(installed, list)):
        return dict(config)
    pairs = zip(configuration.member_rules(plan), configuration.rules_for_own_roles(plan), strict=True)
    narrowed = {general: own for general, own in pairs if general in installed}
    return {**config, "postgresql": {**config["postgresql"], "pg_hba": [narrowed.get(str(r), r) for r in rules]}}


def are_bypassed(settings: Mapping[str, Any], plan: Plan) -> bool:
    """Return True if a password suffices on a member's machine although one of the operator's rules demands more."""
    own = lookup(settings, "postgresql.pg_hba")
    rules = map(_parse, own if isinstance(own, list) and not plan.own_rules_first else ())
    return any(rule and not rule.by_password and rule.may_match_a_member(plan) for rule in rules)
