"""Starts this machine's etcd server, and keeps the membership of the cluster's etcd in line with the plan.

A server without data never resumes its former identity, because it has forgotten its votes. It is removed and added
again as a learner, which does not count for the majority until it has caught up and is promoted.

Each step is derived from etcd's own member list, so an interrupted command can be repeated.
"""

import json
import os
import shutil
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Annotated, Any

import click
import msgspec
import yaml

from ....dcs.etcd3.wire import Message
from ....domain.advice import Logs, Systemctl, patronictl
from ....system.files import read_or_empty
from ....system.polling import polls_before
from ....system.tls import client_context
from ....system.worker_pool import map_in_parallel
from .. import configuration, printing
from ..bundle import Bundle
from ..changes import entries, read_text, temporary_file, write_now
from ..configuration import Layout
from ..host import service
from ..host.voters import EtcdServer, etcd_members
from ..plan import ETCD, Member, NeedsOtherMembers, Plan, SetupError
from ..record import Record
from . import trust
lazy from ....dcs.etcd3.grpc_connection import CallFailed, Channel

_SECONDS = 3.0
_CHANGE_SECONDS = 10.0


class _AddRequest(Message, frozen=True):
    peer_urls: Annotated[tuple[str, ...], 1] = ()
    learner: Annotated[bool, 2] = False  # etcd 3.3 ignores this field, and adds a voter.


class _MemberRequest(Message, frozen=True):
    id: Annotated[int, 1] = 0


class EtcdServers:
    """The cluster's etcd, as one machine sees it. It needs only the bundle, so it can check before a file exists.

    An installation calls `check`, `set_up` and, when the daemon runs, `remove_former`. `seconds` limits each wait."""

    def __init__(self, bundle: Bundle, layout: Layout, seconds: float) -> None:
        self._plan, self._member, self._layout, self._seconds = bundle.plan, bundle.member, layout, seconds
        pair = trust.kept_pair(bundle, layout) or bundle.certificate + bundle.key
        with temporary_file(bundle.ca) as ca_file, temporary_file(pair) as pair_file:
            self._tls = client_context(ca_file, pair_file)
            self._grpc_tls = client_context(ca_file, pair_file)
        self._grpc_tls.set_alpn_protocols(["h2"])
        self._answering: list[Member] = []
        """The servers that answered the last request for the member list."""

    # ---------------------------------------------------------------- this machine's server

    def check(self, *, may_create: bool, start: bool) -> None:
        """Check that this machine's server can join or create the etcd. Raises SetupError."""
        if not self._plan.runs_etcd(self._member) or self._is_running():
            return
        if start and not os.path.exists(service.UNITS / self._layout.etcd_unit):
            find_program()
        # A sole server joins no other. During a recovery, the server of the former etcd still answers at its address.
        if self._has_data() or self._plan.etcd_servers == (self._member,):
            return
        listed = self._read_member_list()
        own_entry = self._find(listed, self._member)
        if not listed and not may_create:
            raise NeedsOtherMembers(
                f"No etcd server of {self._plan.cluster} responds, so {self._member.name} cannot join. Start the other "
                f"members, install their bundles, and repeat the command. {printing.how_to_recover(self._plan.cluster)}"
            )
        if listed and (own_entry is None or own_entry.client_urls):  # `_join` will have to change the membership.
            self._require_majority(listed)

    def show_changes(self) -> None:
        """Print what `set_up` and `remove_former` would do."""
        listed = self._read_member_list()
        for member in self._former():
            if self._find(listed, member):
                click.echo(f"Would remove the etcd server at {self._plan.etcd_peer_host(member)}.")
        if self._plan.runs_etcd(self._member) and not self._has_data():
            role = "a new server of the running etcd" if any(s.client_urls for s in listed) else "a new etcd"
            click.echo(f"Would write {self._layout.etcd_file}, for {role}.")

    def set_up(self, *, start: bool, alone: bool = False) -> None:
        """Configure this machine's server, and with `start`, run it. With `alone`, it is the first of a new etcd."""
        if not self._plan.runs_etcd(self._member):
            return
        if needing_dns := _names_from_dns(self._plan, read_or_empty("/etc/hosts")):
            lines = "".join(f"\n  {server.ip} {server.host}" for server in needing_dns)
            printing.warn(f"etcd needs DNS, whose outage can demote the primary. Add to /etc/hosts:{lines}")
        if not self._is_running():
            self._configure(alone=alone)
            if not start:
                return
            self._start()
        own_entry = self._find(self._read_member_list(), self._member)
        if own_entry is not None and own_entry.learner:
            self._change_membership("Promote", own_entry.peer_urls[0])
            click.echo(f"The etcd server of {self._member.name} has caught up, and is a voter now.")

    def _settings(self) -> Mapping[str, Any]:
        """Return the server's configuration. It is empty if there is none, or if it is from before a recovery."""
        try:
            found = yaml.safe_load(read_text(self._layout.etcd_file) or "")
        except yaml.YAMLError:
            raise SetupError(
                f"{self._layout.etcd_file} is not valid YAML. Correct it, and repeat the command"
            ) from None
        token = configuration.etcd_token(self._plan)
        return found if isinstance(found, dict) and found.get("initial-cluster-token", token) == token else {}

    def _is_running(self) -> bool:
        return bool(self._settings()) and service.is_listening(self._member.ip, self._plan.ports.etcd_peer)

    def _has_data(self) -> bool:
        settings = self._settings()
        return bool(settings and entries(Path(settings.get("wal-dir") or f"{settings.get('data-dir')}/member/wal")))

    def _configure(self, *, alone: bool) -> None:
        """Write the configuration with which this machine's stopped server can start.

        * A server with data keeps its configuration. If etcd has removed it, it sets its data aside and starts empty.
        * If any listed server has served clients, the etcd exists, and a new server is added to it as a learner.
        * Otherwise the server takes part in creating the etcd, with the planned servers or `alone`."""
        listed = self._read_member_list()
        if self._has_data():
            if not listed or self._find(listed, self._member):
                return  # Nothing shows that etcd has removed this server, so it starts from its data.
            self._require_majority(listed)
            self._rename_data()
        etcd_exists = any(server.client_urls for server in listed)
        if etcd_exists:
            listed = self._join(listed)
        peers = {self._name_of(server): server.peer_urls[0] for server in listed}
        if self._member.name not in peers:  # No running server expects this one, so the plan names the peers.
            servers = (self._member,) if alone else self._plan.etcd_servers
            peers = {server.name: self._plan.etcd_peer_url(server) for server in servers}
        initial = {
            "initial-cluster": ",".join(f"{name}={url}" for name, url in peers.items()),
            "initial-cluster-state": "existing" if etcd_exists else "new",
        }
        settings = self._settings() or yaml.safe_load(configuration.etcd(self._plan, self._member, self._layout))
        text = f"{configuration.ETCD_HEADER}{json.dumps({**settings, **initial}, indent=2)}\n"
        write_now(self._layout.etcd_file, text, 0o640, (-1, os.stat(self._layout.config_dir).st_gid))

    def _rename_data(self) -> None:
        """Rename the files of a removed server. The WAL comes last, because it shows that a server has data."""
        settings, suffix = self._settings(), f".removed-{int(time.time())}"
        for name in ("data-dir", "wal-dir"):
            if os.path.exists(directory := str(settings.get(name) or "").rstrip("/")):
                try:
                    os.rename(directory, new_name := f"{directory}{suffix}")
                except OSError as error:
                    raise SetupError(
                        f"etcd has removed this machine's earlier server, but {directory} cannot be renamed: "
                        f"{error.strerror}. Move its files and any wal-dir elsewhere, and repeat the command"
                    ) from None
                click.echo(f"etcd has removed this machine's earlier server. Its files were renamed to {new_name}.")

    def _join(self, listed: Sequence[EtcdServer]) -> Sequence[EtcdServer]:
        """Make etcd expect a new server at this machine's address, and return the member list."""
        own_entry, url = self._find(listed, self._member), self._plan.etcd_peer_url(self._member)
        if own_entry is not None and not own_entry.client_urls:  # etcd already expects a server that has never run.
            return listed
        self.remove_former()
        if own_entry is not None:  # This entry belongs to a server that has lost its data.
            self._change_membership("Remove", url)
            click.echo(f"Removed the lost etcd server of {self._member.name}.")
        listed = self._change_membership("Add", url)
        click.echo(f"Added a new etcd server for {self._member.name}.")
        return listed

    def _name_of(self, server: EtcdServer) -> str:
        """Return a name for `initial-cluster`. Other servers get a placeholder, because etcd compares only the URLs."""
        return self._member.name if self._find([server], self._member) else f"server-{server.id:x}"

    def _start(self) -> None:
        unit = self._layout.etcd_unit
        if not os.path.exists(service.UNITS / unit):
            write_now(service.UNITS / unit, configuration.etcd_unit(find_program(), self._layout), 0o644)
        service.systemctl("daemon-reload")
        service.systemctl("enable", unit)
        service.systemctl("restart", unit)  # The server from before a recovery may still run.
        if not service.wait_for(lambda: self._member_list_from(self._member) is not None, self._seconds):
            raise SetupError(f"etcd has not started. See its log: {Logs(unit=unit)}")
        click.echo(f"Enabled and started {unit}.")

    # ---------------------------------------------------------------- the membership

    def remove_former(self) -> None:
        """Remove the servers of removed and replaced members, which would otherwise still count for the majority."""
        former = self._former()
        listed = self._read_member_list() if former else ()
        for member in former:
            if self._find(listed, member) is None:
                continue
            host = self._plan.etcd_peer_host(member)
            if self._member_list_from(member) is not None:
                raise SetupError(
                    f"The etcd server of the former member {member.name} is still running at {host}. Repeat the "
                    f"command after you have run there:{printing.how_to_disable(self._plan.cluster, [ETCD.name])}"
                )
            self._require_majority(listed)
            listed = self._change_membership("Remove", self._plan.etcd_peer_url(member))
            click.echo(f"Removed the etcd server at {host}.")

    def _former(self) -> list[Member]:
        hosts = set(map(self._plan.etcd_peer_host, self._plan.etcd_servers))
        return [member for member in self._plan.former_members if self._plan.etcd_peer_host(member) not in hosts]

    def _require_majority(self, listed: Sequence[EtcdServer]) -> None:
        voters = [server for server in listed if not server.learner]
        running = [member.name for member in self._answering if self._find(voters, member)]
        if 2 * len(running) <= len(voters):
            raise NeedsOtherMembers(
                f"The servers of etcd cannot be changed, because no majority of the {len(voters)} is running, but only "
                f"{', '.join(running) or 'a learner'}. Start the others, and repeat the command. "
                f"{printing.how_to_recover(self._plan.cluster)}"
            )

    def _find(self, listed: Sequence[EtcdServer], member: Member) -> EtcdServer | None:
        return next((server for server in listed if self._plan.etcd_peer_url(member) in server.peer_urls), None)

    def _member_list_from(self, server: Member) -> list[EtcdServer] | None:
        """Return a server's member list, or None. The peer port also answers while there is no majority."""
        host = self._plan.etcd_peer_host(server)
        connection = HTTPSConnection(host, self._plan.ports.etcd_peer, timeout=_SECONDS, context=self._tls)
        with closing(connection):
            try:
                connection.request("GET", "/members")
                return msgspec.json.decode(connection.getresponse().read(), type=list[EtcdServer])
            except OSError, HTTPException, msgspec.DecodeError:
                return None

    def _read_member_list(self) -> Sequence[EtcdServer]:
        """Return the member list, which is empty if no server answers."""
        servers = self._plan.etcd_servers
        answers = dict(zip(servers, map_in_parallel(self._member_list_from, servers), strict=True))
        self._answering = [server for server, listed in answers.items() if listed is not None]
        own = answers.pop(self._member, None)
        return _current_list(own or [], [listed or [] for listed in answers.values()])

    def _change_membership(self, verb: str, url: str) -> Sequence[EtcdServer]:
        """Add, remove or promote the server with this peer URL, and return the new member list.

        etcd refuses a change until its servers have been connected for a few seconds, so the request is repeated."""
        reason = "no server responds"
        for attempt, _ in enumerate(polls_before(self._seconds, 0.5)):
            listed = self._read_member_list()
            server = next((server for server in listed if url in server.peer_urls), None)
            done = {"Add": server is not None, "Remove": server is None, "Promote": server and not server.learner}
            if listed and done[verb]:
                return listed
            voters = [m for m in self._answering if (found := self._find(listed, m)) and not found.learner]
            if voters:
                request = _AddRequest((url,), learner=True) if server is None else _MemberRequest(server.id)
                reason = self._call(voters[attempt % len(voters)], f"Member{verb}", request) or reason
        raise SetupError(
            f"etcd did not {verb.lower()} the server {url}: {reason}. Start the members that are down, or remove them "
            f"with {patronictl('setup remove-member', operands=['NAME'])}. Then repeat the command"
        )

    def _call(self, server: Member, method: str, request: Message) -> str:
        """Call a method of etcd's cluster service. Return the error message, or an empty string."""
        with closing(Channel(server.host, self._plan.ports.etcd, self._grpc_tls)) as channel:
            try:
                channel.call(f"/etcdserverpb.Cluster/{method}", request.encode(), (), _CHANGE_SECONDS)
            except CallFailed as error:
                return str(error)
        return ""


def _names_from_dns(plan: Plan, hosts_file: str) -> list[Member]:
    """Return the servers whose peer URL has a name that this content of /etc/hosts lacks."""
    names_in_file = {name for line in hosts_file.lower().splitlines() for name in line.partition("#")[0].split()[1:]}
    return [server for server in plan.etcd_servers if plan.etcd_peer_host(server) not in (server.ip, *names_in_file)]


def _current_list(own_list: list[EtcdServer], other_lists: Sequence[list[EtcdServer]]) -> list[EtcdServer]:
    """Return the member list that is most likely the current one, from those that the servers have reported.

    The lists can differ, because a new server goes through all earlier lists while it catches up. A list in which some
    server has run is preferred, then the most frequent one, and then another machine's, since this one may be new."""
    lists = [listed for listed in (*other_lists, own_list) if listed]

    def rank(listed: list[EtcdServer]) -> tuple[int, ...]:
        have_run = sum(bool(server.client_urls) for server in listed)
        return have_run > 0, lists.count(listed), listed in other_lists, have_run

    return max(lists, key=rank, default=[])


def is_learner(record: Record) -> bool:
    """Return True if this machine's server reports that it has no vote."""
    url = record.plan.etcd_peer_url(record.member)
    return any(server.learner and url in server.peer_urls for server in etcd_members(record, record.member))


def find_program() -> str:
    """Return the path of etcd. Raises SetupError."""
    program = shutil.which("etcd")
    if program is None:
        disable = Systemctl("disable --now", units=("etcd",))
        raise SetupError(
            "etcd is not installed. Install it (apt install etcd-server, or dnf install etcd from PGDG's repository "
            f"of extras), turn off the package's own server ({disable}), and repeat the command"
        )
    return program
