"""Applies the operator's rules of pg_hba to connections from the members, without disturbing the cluster's own."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_network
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
        return "all" in re.split(r",\s*", self.users)

    def may_match_a_member(self, plan: Plan) -> bool:
        with suppress(ValueError):  # Only the server can resolve a name or a keyword.
            network = ip_network(self.address, strict=False)
            return any(network.overlaps(ip_network(each)) for each in configuration.member_addresses(plan))
        return True


def _parse(line: object) -> _Rule | None:
    """Return the fields of a rule that can match a TLS connection."""
    words = fields(str(line))
    if len(words) > 5 and is_ip(words[3]):
        words[3:5] = ["/".join(words[3:5])]
    if len(words) < 5 or words[0] not in ("host", "hostssl", "hostnogssenc"):
        return None
    return _Rule(words[1], words[2], words[3], words[4], by_password=words[4] in _PASSWORD_METHODS and len(words) == 5)


def ahead_of_general_rules(own: Sequence[Any], plan: Plan) -> list[Any]:
    """Return the rules that the cluster needs, followed by the operator's."""
    if not plan.own_rules_first:
        return [*configuration.member_rules(plan), *own]
    return [*configuration.rules_for_own_roles(plan), *(_with_pooler(own, plan) if plan.pooler else own)]


def _with_pooler(own: Sequence[Any], plan: Plan) -> list[Any]:
    """Keep a rule for all roles from refusing the pooler the roles that an earlier rule admits with a password.

    The server sees the pooler's clients under the members' addresses. A rule that admits all roles overrides only a
    `reject`, because it would otherwise exempt every role from a method such as LDAP."""
    result: list[Any] = []
    admitting: list[_Rule] = []
    for line in own:
        rule = _parse(line)
        if rule and rule.by_password and rule.databases != "replication":
            admitting.append(rule)
        elif rule and not rule.by_password and rule.is_for_all_roles and rule.may_match_a_member(plan):
            result += [
                f"hostssl {each.databases} {each.users} {address} scram-sha-256"
                for each in admitting
                if rule.method == "reject" or not each.is_for_all_roles
                for address in configuration.member_addresses(plan)
            ]
        result.append(line)
    return result


def are_bypassed(settings: Mapping[str, Any], plan: Plan) -> bool:
    """Return True if a password suffices on a member's machine although one of the operator's rules demands more."""
    own = lookup(settings, "postgresql.pg_hba")
    rules = map(_parse, own if isinstance(own, list) and not plan.own_rules_first else ())
    return any(rule and not rule.by_password and rule.may_match_a_member(plan) for rule in rules)
