"""Places the operator's rules of pg_hba (`own`, from the description) among the generated ones.

With `Plan.own_rules_first`, they also apply to connections from the members' machines, except for the daemon's roles.
That affects the pooler, which logs in from a member's address with its client's password. A *password rule* is one that
a password satisfies. Any other rule, such as `reject` or `ldap`, is a *refusal*. For example:

    hostssl all app 10.1.0.0/16 scram-sha-256
    hostssl all all all ldap

The pooler admits the role app by the first rule, but the server sees a member's address and would apply the second. A
copy of the first rule for each member's address is therefore inserted before the refusal. `pooler_warnings` reports the
logins that remain refused despite such copies.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from itertools import product, takewhile
from typing import Any, NamedTuple

from ....domain.hba_fields import fields, items
from ....domain.values import lookup
from .. import configuration
from ..plan import Plan, is_ip

_PASSWORD_METHODS = ("scram-sha-256", "md5", "password", "trust")
"""The methods that a client of the pooler satisfies, which always presents its password."""
_EVERYWHERE = ("all", "0.0.0.0/0")
_PATTERN = re.compile(r'same(user|role|group)$|@|"?/')
"""An entry for databases that only the server can compare with a name."""


class _Rule(NamedTuple):
    databases: str
    users: str
    address: str
    method: str
    by_password: bool  # This is a password rule, which also means that it has no options.
    text: str
    """The operator's rule without its options, which can contain a password."""

    @property
    def is_for_all_roles(self) -> bool:
        return "all" in items(self.users)

    @property
    def admits_to_pooler(self) -> bool:
        """The pooler does not listen on loopback, and admits no client by a host name or `samehost`."""
        with suppress(ValueError):
            return not ip_network(self.address, strict=False).is_loopback and self.by_password
        return self.address in ("all", "samenet") and self.by_password

    def names(self, database: str, user: str) -> bool:
        return bool({"all", database} & {*items(self.databases)} and {"all", user} & {*items(self.users)})

    def covers_network_of(self, other: _Rule) -> bool:
        with suppress(ValueError):
            own, inner = (ip_network(rule.address, strict=False) for rule in (self, other))
            return own.overlaps(inner) and own.prefixlen <= inner.prefixlen
        return self.address == other.address

    def matches_member(self, address: str) -> bool:
        return self.address in ("all", "samenet") or self.covers_network_of(self._replace(address=address))

    def may_match_a_member(self, plan: Plan) -> bool:
        with suppress(ValueError):  # Only the server can resolve a name or a keyword.
            network = ip_network(self.address, strict=False)
            return any(network.overlaps(ip_network(each)) for each in configuration.member_addresses(plan))
        return True


def _parse(line: object) -> _Rule | None:
    """Return the fields of a rule that can match a TLS connection."""
    words = fields(str(line))
    text = " ".join(takewhile(lambda word: "=" not in word, words))
    if len(words) > 5 and is_ip(words[3]) and is_ip(words[4]):  # The address has a separate netmask.
        mask = ip_address(words[4])  # Python reads an IPv6 mask only as a length.
        words[3:5] = [f"{words[3]}/{mask if mask.version == 4 else int(mask).bit_count()}"]
    if len(words) < 5 or words[0] not in ("host", "hostssl", "hostnogssenc"):
        return None
    return _Rule(words[1], words[2], words[3], words[4], words[4] in _PASSWORD_METHODS and len(words) == 5, text)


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
            # The comment keeps these rules distinct from the general ones, which a merge would leave in place.
            result += [
                f"hostssl {each.databases} {each.users} {each.address} {each.method} # for the pooler"
                for each in _copies_before(rule, earlier, plan)
            ]
            earlier.append(rule)
        result.append(line)
    return result


def _copies_before(rule: _Rule, earlier: Sequence[_Rule], plan: Plan) -> Iterator[_Rule]:
    """Yield the copies of `earlier` rules to insert before `rule`, if that could refuse a member's pooler."""
    if rule.by_password or not rule.may_match_a_member(plan):
        return
    for each in _repeated_before(rule, earlier):
        # A pattern cannot be intersected, so a copy that rejects keeps all its databases, which admits no extra client.
        keeps_databases = not each.by_password and any(map(_PATTERN.match, items(f"{each.databases},{rule.databases}")))
        if databases := each.databases if keeps_databases else _common_databases(each, rule):
            for address in configuration.member_addresses(plan):
                yield each._replace(databases=databases, address=address)


def _repeated_before(refusal: _Rule, earlier: Sequence[_Rule]) -> list[_Rule]:
    """Return the rules that must precede `refusal` for the members' addresses, in the operator's order.

    The exceptions that precede a password rule for its network remain exceptions."""
    copies: list[_Rule] = []
    for rule in reversed(earlier):
        if not rule.by_password:
            if any(later.by_password and rule.covers_network_of(later) for later in copies):
                copies.insert(0, rule._replace(method="reject"))
        elif rule.admits_to_pooler and (users := _exempted_roles(rule, refusal)):
            copies.insert(0, rule._replace(users=users, method="scram-sha-256"))
    return copies


def _exempted_roles(rule: _Rule, refusal: _Rule) -> str:
    """Return the field for the roles that the password rule `rule` exempts from `refusal`.

    A rule that admits all roles overrides only a `reject`, because it would otherwise exempt every role from a method
    such as LDAP."""
    if refusal.method != "reject":
        return rule.users if refusal.is_for_all_roles and not rule.is_for_all_roles else ""
    return ",".join(name for name in items(rule.users) if refusal.is_for_all_roles or name in items(refusal.users))


def _common_databases(first: _Rule, second: _Rule) -> str:
    """Return the field for the databases that both rules name. The pooler makes no replication connections."""
    one, other = items(first.databases), items(second.databases)
    names = other if "all" in one else one if "all" in other else [name for name in one if name in other]
    return ",".join(name for name in names if name != "replication")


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


def trusting_members(settings: Mapping[str, Any], plan: Plan) -> list[str]:
    """Return the operator's rules that may admit a client on a member's machine without a password."""
    own = lookup(settings, "postgresql.pg_hba")
    rules = map(_parse, own if isinstance(own, list) else ())
    return [rule.text for rule in rules if rule and rule.method == "trust" and rule.may_match_a_member(plan)]


def pooler_warnings(settings: Mapping[str, Any], plan: Plan) -> list[str]:
    """Return a warning for each rule that refuses the pooler a login that works with a password on the direct port."""
    own = lookup(settings, "postgresql.pg_hba")
    if not (plan.pooler and plan.own_rules_first and isinstance(own, list)):
        return []
    warnings: dict[str, str] = {}
    for admission, refusal in _lockouts(list(filter(None, map(_parse, own))), plan):
        remedy = (
            'Name the application\'s roles, instead of "all", in a password rule that precedes the refusing rule'
            if refusal.is_for_all_roles or refusal.method == "reject"
            else "Exclude the members' addresses from the refusing rule"
        )
        warnings.setdefault(
            refusal.text,
            f'In cluster.yml, the rule "{refusal.text}" refuses pooled connections of clients that "{admission.text}" '
            f"admits, because the server sees them under a member's address. {remedy}, or connect those clients to "
            f"port {plan.ports.postgresql}.",
        )
    return list(warnings.values())


def _lockouts(own: Sequence[_Rule], plan: Plan) -> Iterator[tuple[_Rule, _Rule]]:
    """Yield pairs of a rule that admits a client to the pooler, and the rule that then refuses the pooler.

    Entries are compared as written, because only the server knows a group's members and a host name's address.
    Each login is played through two lists, in which the first match counts: `on_pooler` has the rules for the client's
    own address, and `on_server` those that the server applies to the pooler at a member's address."""
    on_server = list(filter(None, map(_parse, configuration.rules_for_own_roles(plan))))
    for number, rule in enumerate(own):
        on_server += [*_copies_before(rule, own[:number], plan), rule]
    own_networks = {rule.address for rule in own if rule.by_password}
    general = (_parse(f"hostssl all all {each} scram-sha-256") for each in plan.clients if each not in own_networks)
    on_pooler = [*own, *filter(None, general)]
    for number, rule in enumerate(on_pooler):
        if not rule.admits_to_pooler or rule.address == "samenet":  # Those clients share the members' network.
            continue
        ahead = [each for each in on_pooler[:number] if each.address in _EVERYWHERE or each.covers_network_of(rule)]
        for login, member in product(_contested_logins(rule, own), configuration.member_addresses(plan)):
            if not any(each.names(*login) for each in ahead):  # No earlier rule decides this login at the pooler.
                match = next((each for each in on_server if each.names(*login) and each.matches_member(member)), None)
                if match and not match.by_password:
                    yield rule, match


def _contested_logins(rule: _Rule, own: Sequence[_Rule]) -> list[tuple[str, str]]:
    """Return the databases and roles that both `rule` and a refusing rule name.

    A rule for all roles is not meant for a refused group, or for a role that has a method such as LDAP."""
    logins: set[tuple[str, str]] = set()
    for refusal in (each for each in own if not each.by_password):
        refused = [name for name in items(refusal.users) if refusal.method == "reject" and not name.startswith("+")]
        pairs = product(items(_common_databases(rule, refusal)), [*items(rule.users), *refused])
        logins.update(login for login in pairs if rule.names(*login) and refusal.names(*login))
    return sorted(logins)
