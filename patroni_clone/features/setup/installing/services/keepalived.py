"""Configures and runs Keepalived for the virtual IP address, and makes PostgreSQL listen on that address.

Keepalived holds the address while the local daemon answers `GET /primary` with 200, so it does not need the DCS. Each
cluster has its own Keepalived process, with its own unit and files. /etc/keepalived belongs to the operator.
"""

import ipaddress
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import psutil

from .....config.version_placeholder import CACHE
from .....domain.advice import Logs, patronictl
from .....domain.values import join_host_port
from .....system.addresses import is_local
from ... import printing, probes
from ...bundle import Bundle
from ...changes import GENERATED, Action, Changes, is_generated, read_text
from ...configuration import Layout
from ...host import machine, neighbors, running, service
from ...plan import KEEPALIVED, Member, Plan, SetupError
from ...record import Record
from ..job import Job
from .base import Service

_CONFIG = """
global_defs {{
    enable_script_security
    script_user {layout.os_user}
    vrrp_version 3
    vrrp_garp_master_refresh 10
    max_auto_priority -1
}}

vrrp_script is_primary {{
    script "/bin/sh {check}"
    interval 1
    timeout 3
    fall 2
    rise 1
    init_fail
}}

# A standby is in the state FAULT. A new primary takes the address as soon as no other member advertises it.
vrrp_instance primary_{router_id} {{
    interface {interface}
    virtual_router_id {router_id}
    state BACKUP
    advert_int 0.2
{unicast}\
    virtual_ipaddress {{
        {address}
    }}
    track_script {{
        is_primary
    }}
}}
"""
_GRACE_SECONDS = 60  # A paused primary keeps the address for this long while its daemon does not respond.
_CHECK = """
# Exits with 0 if this machine should have the virtual IP address.
# The requests skip verification, so that an expired certificate does not remove the address.
ask() {{ {curl} -q -gs --noproxy '*' --insecure --cert {layout.certificate} --key {layout.key} "$@"; }}
stamp={layout.socket_dir}/.{layout.keepalived_unit}.primary
IFS=. read -r now _ </proc/uptime
if ask -f -o /dev/null --max-time 2 {url}; then
    echo "$now" 1<>$stamp # This does not truncate the file, which another check may be reading.
    exit 0
fi

# In a paused cluster, the primary keeps running while its daemon restarts, so it keeps the address for a limited time.
read -r seen <$stamp && [ "$seen" -le "$now" ] && [ $((now - seen)) -le {grace} ] || exit 1
# Keepalived starts another check beside a slow one, until all of them time out on a busy machine. The result therefore
# waits for no further process, and only one check at a time asks the other members, in the background.
contains() {{
    while read -r line || [ "$line" ]; do
        case $line in $2) return 0 ;; esac
    done <"$1"
    return 1
}}
is_paused_primary() {{
    for data in {layout.data_dir}/*/data; do
        [ -e "$data/postmaster.pid" ] && [ ! -e "$data/standby.signal" ] && [ ! -e "$data/recovery.conf" ] &&
            contains "$data/postmaster.pid" ready && contains "$data/{cache}" '*"pause": true*' && return
    done
}}
is_paused_primary || {{ rm -f $stamp; exit 1; }}

# The time ends as soon as another member is the primary, or reports that the cluster has been resumed.
{{
    flock -n 9 || exit
    for url in {others}; do
        case $(ask --max-time 2 --write-out ' %{{http_code}}' "$url") in
        *' 200') rm -f $stamp ;;
        *'"pause": true'*) ;;
        *'"state": "running"'*' 503') rm -f $stamp ;;
        esac &
    done
    wait
}} 9<$stamp &
exit 0
"""
_UNIT = """\
[Unit]
Description=Virtual IP address for {layout.unit}
After=network-online.target
Wants=network-online.target
# At a shutdown, the address must remain until the clients have been told that their sessions end.
Before={layout.unit} {layout.pooler_unit}

[Service]
RuntimeDirectory={name}
ExecStart={program} --dont-fork --vrrp --use-file {config} --pid %t/{name}/main.pid --vrrp_pid %t/{name}/vrrp.pid
ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec=1

[Install]
WantedBy=multi-user.target
"""


def _script_path(layout: Layout) -> Path:
    return Path(layout.config_dir, "keepalived-check.sh")


class Keepalived(Service):
    """The Keepalived of this cluster. `Service` explains when each method is called."""

    unit = KEEPALIVED

    def check(self) -> None:
        job, plan, layout = self._job, self._job.bundle.plan, self._job.record.layout
        config = layout.keepalived_file
        if job.systemd and _needs_restart(plan):
            job.announce("Would restart PostgreSQL, so that it listens on the virtual IP address.")
        if address := _managed_address(plan):
            _find_program("keepalived")
            _find_program("curl")
            _address_line(job.bundle.member, address)
            if address not in (read_text(config) or "").replace("/", " ").split():  # The address is new here.
                _check_unused(job.bundle, address)
        elif is_generated(config):
            job.announce(f"Would stop {layout.keepalived_unit}, and remove {config}.")

    def add_unit(self, changes: Changes) -> None:
        plan, member, layout = self._job.bundle.plan, self._job.bundle.member, self._job.record.layout
        if not (address := _managed_address(plan)):
            return
        files = {
            _script_path(layout): _check_script(plan, member, layout),
            layout.keepalived_file: _configuration(plan, member, layout, address),
        }
        if self._job.systemd:
            name, program = layout.keepalived_unit.removesuffix(".service"), _find_program("keepalived")
            unit = _UNIT.format(layout=layout, name=name, program=program, config=layout.keepalived_file)
            files[service.UNITS / layout.keepalived_unit] = unit
        for path, text in files.items():
            if os.path.lexists(path) and not is_generated(path):
                printing.warn(f"{path} is your own file, and is kept. Check that it suits {address} and the members.")
            else:
                changes.file(path, GENERATED + text, 0o644)

    def after_files(self) -> Iterator[Action]:
        yield Action(make=lambda: _activate(self._job))

    @staticmethod
    def unfinished(record: Record) -> str | None:
        return "Keepalived is not running" if _is_stopped(record.layout) else None


def _managed_address(plan: Plan) -> str | None:
    """Return the virtual IP address if Keepalived is to manage it."""
    return plan.virtual_ip.address if plan.virtual_ip and plan.virtual_ip.keepalived else None


def _find_program(name: str) -> str:
    if (program := machine.find_program(name)) is None:
        raise SetupError(f"The virtual IP address needs {name}. Install it (apt install {name}, or dnf install {name})")
    return program


def _local_addresses() -> list[tuple[str, ipaddress.IPv4Interface | ipaddress.IPv6Interface]]:
    """Return each address of this machine with its subnet, after the name of its network interface."""
    found = []
    for label, entries in psutil.net_if_addrs().items():
        for entry in entries:
            if entry.family in (socket.AF_INET, socket.AF_INET6) and entry.netmask:
                ip, prefix = entry.address.partition("%")[0], int(ipaddress.ip_address(entry.netmask)).bit_count()
                found.append((label.partition(":")[0], ipaddress.ip_interface(f"{ip}/{prefix}")))
    return found


def _address_line(member: Member, address: str) -> str:
    """Return the entry of `virtual_ipaddress`.

    The address must not become the source of the member's own connections, because pg_hba admits only the member's
    address for replication. It is therefore a secondary address in IPv4, and a deprecated one in IPv6."""
    ip = ipaddress.ip_address(address)
    devices = {local.network: name for name, local in _local_addresses() if not (local.is_loopback or local.ip == ip)}
    for subnet in sorted(devices, key=lambda subnet: -subnet.prefixlen):  # The smallest comes first.
        if ip in subnet and ip not in (subnet.network_address, subnet.broadcast_address):
            return f"{ip}/{subnet.prefixlen} dev {devices[subnet]}" + (" preferred_lft 0" if ip.version == 6 else "")
    names = ", ".join(str(subnet) for subnet in devices if subnet.version == ip.version)
    raise SetupError(
        f"The virtual IP address {address} is not a host address in a subnet of {member.name} ({names}). Choose one "
        f"from a subnet that all members share, with: {patronictl('setup set-virtual-ip', operands=['ADDRESS'])}"
    )


def _configuration(plan: Plan, member: Member, layout: Layout, address: str) -> str:
    """Return keepalived.conf. With unicast, the router ID cannot conflict with that of other machines."""
    peers = "".join(f"        {other.ip}\n" for other in plan.others(member))
    return _CONFIG.format(
        layout=layout,
        check=_script_path(layout),
        interface=next(name for name, own in _local_addresses() if str(own.ip) == member.ip),
        router_id=ipaddress.ip_address(address).packed[-1] or 255,  # A VRRP router ID must not be 0.
        unicast=peers and f"    unicast_src_ip {member.ip}\n    unicast_peer {{\n{peers}    }}\n",
        address=_address_line(member, address),
    )


def _check_script(plan: Plan, member: Member, layout: Layout) -> str:
    """Return the script that Keepalived runs every second."""
    url, *others = (
        f"'https://{join_host_port(m.ip, plan.ports.rest)}/primary'" for m in (member, *plan.others(member))
    )
    curl = _find_program("curl")
    return _CHECK.format(layout=layout, curl=curl, url=url, others=" ".join(others), grace=_GRACE_SECONDS, cache=CACHE)


def _check_unused(bundle: Bundle, address: str) -> None:
    """Refuse a new address at which a machine answers, unless that may be another member as the primary."""
    if not neighbors.is_in_use(address, bundle.plan.ports.postgresql):
        return
    statuses = probes.statuses(bundle.plan, bundle.ca)
    if not any(running.is_primary(statuses.get(other, {})) for other in bundle.plan.others(bundle.member)):
        raise SetupError(
            f"The virtual IP address {address} is already in use, or was within the last minute. Choose a free one "
            f"with {patronictl('setup set-virtual-ip', operands=['ADDRESS'])}, or give that command --no-keepalived if "
            "another program moves this one. If you have just released the address, wait a minute"
        )


def _activate(job: Job) -> None:
    """Start, reload or remove Keepalived, and restart PostgreSQL if the address needs that. Raises SetupError."""
    plan, member, layout = job.bundle.plan, job.bundle.member, job.record.layout
    if _needs_restart(plan):
        if job.systemd:
            _restart_postgresql(plan, member, layout, job.timeout)
        else:
            printing.add_step(
                "afterwards", f"For the virtual IP address, run: {patronictl('restart', operands=[member.name])}"
            )
    if (address := _managed_address(plan)) is None:
        _remove(layout, systemd=job.systemd)
        return
    if not job.systemd:
        printing.add_step(
            "afterwards", f"Start or reload Keepalived as root, with the configuration {layout.keepalived_file}."
        )
        return
    unit, was_stopped = layout.keepalived_unit, _is_stopped(layout)
    service.systemctl("enable", unit)
    service.systemctl("reload-or-restart", unit)

    def is_ready() -> bool:
        """Return True if Keepalived runs and, on a primary with the generated configuration, has the address."""
        if service.state_of(unit) != "running":
            return False
        primary = running.is_primary(running.status(plan, member, layout))
        return is_local(address) or not primary or not is_generated(layout.keepalived_file)

    if not service.wait_for(is_ready, job.timeout):
        raise SetupError(f"Keepalived does not provide {address}. See its log: {Logs(unit=unit)}")
    if was_stopped or job.before is None or job.before.plan.virtual_ip != plan.virtual_ip:
        click.echo(f"{unit} holds {address} whenever {member.name} is the primary.")


def _is_stopped(layout: Layout) -> bool:
    """Return True if this machine has the unit of the cluster's Keepalived, but it is not running."""
    unit = layout.keepalived_unit
    return is_generated(service.UNITS / unit) and service.state_of(unit) != "running"


def _needs_restart(plan: Plan) -> bool:
    """Return True if PostgreSQL is running, but does not listen on the virtual IP address."""
    if plan.virtual_ip is None:
        return False
    sockets = (found.laddr for found in psutil.net_connections("tcp") if found.status == psutil.CONN_LISTEN)
    bound = {local.ip for local in sockets if local and local.port == plan.ports.postgresql}
    return bool(bound) and bound.isdisjoint(("0.0.0.0", "::", plan.virtual_ip.address))


def _restart_postgresql(plan: Plan, member: Member, layout: Layout, seconds: float) -> None:
    def is_pending() -> bool:
        return "listen_addresses" in running.status(plan, member, layout).get("pending_restart_reason", ())

    if not service.wait_for(is_pending, seconds):
        raise SetupError(
            "PostgreSQL does not listen on the virtual IP address. Check that the daemon reaches the DCS, and that "
            f"postgresql.listen is '*:{plan.ports.postgresql}' in {layout.config_file}. Then repeat the command"
        )
    click.echo("Restarting PostgreSQL, so that it listens on the virtual IP address.")
    ctl = [sys.executable, "-m", "patroni_clone.ctl", "-c", str(layout.config_file)]
    if subprocess.call([*ctl, "restart", plan.cluster, member.name, "--force"], cwd="/") or _needs_restart(plan):
        raise SetupError("PostgreSQL was not restarted. Correct what is listed above, and repeat the command")
    service.await_member(plan, member, layout, seconds)


def _remove(layout: Layout, *, systemd: bool) -> None:
    """Stop the cluster's Keepalived, which releases the address, and remove the generated files."""
    files = list(
        filter(is_generated, (service.UNITS / layout.keepalived_unit, layout.keepalived_file, _script_path(layout)))
    )
    if files in ([], [_script_path(layout)]):  # The operator's own configuration may use the script.
        return
    if not systemd:
        printing.add_step(
            "afterwards", f"Stop the Keepalived of this cluster, and delete {' and '.join(map(str, files))}."
        )
        return
    if os.path.exists(service.UNITS / layout.keepalived_unit):
        service.systemctl("disable", "--now", layout.keepalived_unit)
    changes = Changes()
    for path in files:
        changes.remove(path)
    changes.make()
    service.systemctl("daemon-reload")
    click.echo(f"Stopped and disabled {layout.keepalived_unit}.")
