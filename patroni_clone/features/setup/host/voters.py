"""Finds out which of the cluster's machines vote in the DCS."""

from contextlib import suppress

import msgspec
from msgspec import Struct, field

from .. import probes
from ..changes import read_text
from ..plan import Member
from ..record import Record
from . import running
lazy from ....dcs.raft.settings import RaftSettings, parse_address
lazy from ....dcs.raft.survey import survey

_SECONDS = 3.0


class EtcdServer(Struct, frozen=True):
    """A server in etcd's member list. It has client URLs once it has served the cluster."""

    id: int
    peer_urls: tuple[str, ...] = field(name="peerURLs")
    name: str = ""
    client_urls: tuple[str, ...] = field(default=(), name="clientURLs")
    learner: bool = field(default=False, name="isLearner")


class Voters(Struct, frozen=True):
    count: int
    """The number of voters that the DCS itself lists. It is 0 if the DCS runs on other machines or does not answer."""
    voting: tuple[str, ...]
    """The machines whose server has caught up, and belongs to a majority."""


def find(record: Record) -> Voters:
    return _of_raft(record) if record.plan.dcs == "raft" else _of_etcd(record)


def _of_raft(record: Record) -> Voters:
    found = survey(RaftSettings.parse(running.read_config(record.layout)["raft"]).as_observer())

    def has_vote(machine: Member) -> bool:
        answer = found.answers.get(parse_address("raft", record.plan.voter(machine)))
        return answer is not None and answer.address in found.voters and answer.has_leader and not answer.lacks_state

    return Voters(len(found.voters), tuple(machine.name for machine in record.plan.machines if has_vote(machine)))


def _of_etcd(record: Record) -> Voters:
    plan, layout = record.plan, record.layout
    healthy = probes.healthy_etcd_servers(plan, read_text(layout.ca) or "", layout.certificate, layout.key)
    voters = [server for server in etcd_members(record, healthy[0]) if not server.learner] if healthy else []
    urls = {url for server in voters for url in server.peer_urls}
    return Voters(len(voters), tuple(machine.name for machine in healthy if plan.etcd_peer_url(machine) in urls))


def etcd_members(record: Record, machine: Member) -> list[EtcdServer]:
    """Return the member list of a machine's etcd server, which is empty if that server does not answer."""
    layout, url = record.layout, record.plan.etcd_peer_url(machine)
    files = {"cacert": str(layout.ca), "certfile": str(layout.certificate), "keyfile": str(layout.key)}
    response = probes.get(f"{url}/members", files, timeout=_SECONDS, connect=_SECONDS)
    with suppress(msgspec.ValidationError):
        return msgspec.convert(response and response.json(), list[EtcdServer])
    return []
