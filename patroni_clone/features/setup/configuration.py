"""Generates one machine's patroni.yml and etcd configuration from the plan and the machine's paths."""

import json
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml
from msgspec import Struct, field
from msgspec.structs import asdict, astuple

from ...domain.failover_time import for_new_cluster
from ...domain.values import join_host_port
from . import locale_names
from .plan import DAEMON, ETCD, KEEPALIVED, PGBOUNCER, VOTER, Follow, Member, Plan, Unit

SUPERUSER = "postgres"
FURTHER_CLUSTERS = "clusters"
"""The subdirectory that has a configuration directory for each cluster but the machine's first."""
ROLES = {"superuser": SUPERUSER, "replication": "replicator", "rewind": "rewind_user"}
POOLER = "setup"
"""The name of the pooler's entry in `poolers.list`."""
UPGRADE_HOLD = 100  # The pooler holds its clients for up to this many seconds during a major upgrade.
STEP_TAG = "setup_step"  # In this tag, a member publishes the `step_label` of its installed plan.
RECOVERIES_HEADER = "X-Patroni-Recoveries"
"""The response header with the name of the cluster and the number of its recoveries; see `fence`."""
ETCD_HEADER = "# Written by patronictl setup. You may edit this file; only a recovery discards your settings.\n"
_ETCD_FILES = {"password_file": "etcd", "cacert": "etcd-ca.pem", "cert": "etcd-client.pem", "key": "etcd-client.key"}
_HEADER = """\
# Written by patronictl setup. You may edit this file; installing a later bundle keeps your settings.
# bootstrap.dcs applies only when the cluster is created. Change those settings with: patronictl edit-config
"""


class Layout(Struct, frozen=True):
    """The paths, unit names and other choices that are specific to one machine. `bin_dir` may contain `{version}`."""

    config_dir: str
    data_dir: str
    bin_dir: str
    socket_dir: str
    os_user: str
    instance: str = ""
    """The instance name of the systemd units, which is the cluster's name. It is empty for the first cluster."""
    version: int = 0
    """The major version on which the members have agreed for a new cluster, or 0 for the newest installed one."""
    parameters: dict[str, str] = field(default_factory=dict)
    """The parameters that `sizing` has chosen for this machine."""
    dcs_dir: str = ""
    """The `data_dir` that a member had as a witness, in which the files of its DCS server stay."""
    company_certificate: str = ""
    company_key: str = ""
    """The operator's files, which PostgreSQL and the pooler present instead of `certificate` and `key`."""
    company_cas: tuple[str, ...] | None = None
    """The operator's root CAs in PEM format, or None if the member has never had any."""

    def name_of(self, unit: Unit) -> str:
        return f"{unit.name}@{self.instance}.service" if self.instance else f"{unit.name}.service"

    @property
    def unit(self) -> str:
        return self.name_of(DAEMON)

    @property
    def etcd_unit(self) -> str:
        return self.name_of(ETCD)

    @property
    def witness_unit(self) -> str:
        """The unit of a witness's raft voter."""
        return self.name_of(VOTER)

    @property
    def keepalived_unit(self) -> str:
        return self.name_of(KEEPALIVED)

    @property
    def pooler_unit(self) -> str:
        return self.name_of(PGBOUNCER)

    @property
    def pooler_file(self) -> Path:
        return Path(self.config_dir, "pgbouncer.ini")

    @property
    def pooler_template(self) -> Path:
        return Path(self.config_dir, "pgbouncer.tpl")

    @property
    def pooler_dir(self) -> Path:
        """The directory with PgBouncer's socket, and with the files that the daemon generates for it."""
        return Path(self.data_dir, "pgbouncer")

    @property
    def keepalived_file(self) -> Path:
        return Path(self.config_dir, "keepalived.conf")

    @property
    def config_file(self) -> Path:
        if self.instance:  # This is the file that patroni@.service reads.
            return Path(self.config_dir).parents[1] / f"{self.instance}.yml"
        return Path(self.config_dir, "patroni.yml")

    @property
    def ca(self) -> Path:
        return Path(self.config_dir, "tls", "ca.pem")

    @property
    def certificate(self) -> Path:
        return Path(self.config_dir, "tls", "member.pem")

    @property
    def key(self) -> Path:
        return Path(self.config_dir, "tls", "member.key")

    @property
    def etcd_file(self) -> Path:
        return Path(self.config_dir, "etcd.conf")  # Not *.yml, which the unit patroni@.service would offer.

    @property
    def source_file(self) -> Path:
        """pgBackRest's configuration for the source of a copy."""
        return Path(self.config_dir, "pgbackrest-source.conf")

    @property
    def followed_ca(self) -> Path:
        return self.ca.with_name("source-ca.pem")

    @property
    def sites_ca(self) -> Path:
        """The CAs of both sites, which verify only PostgreSQL servers. etcd must not admit the other site."""
        return self.ca.with_name("sites-ca.pem")

    @property
    def server_cas(self) -> Path:
        """The CAs of both sites and `company_cas`. Once in use, the file stays, so that no standby has to reconnect."""
        return self.ca.with_name("server-cas.pem")

    def verifying(self, usual: Path) -> Path:
        """Return the file that verifies PostgreSQL servers, which is `usual` unless the operator has named CAs."""
        return usual if self.company_cas is None else self.server_cas

    def secret(self, name: str) -> Path:
        return Path(self.config_dir, "secrets", name)


def as_yaml(config: Mapping[str, Any]) -> str:
    return _HEADER + yaml.safe_dump(dict(config), sort_keys=False, width=1000)


def daemon(plan: Plan, member: Member, layout: Layout, secrets: Collection[str]) -> dict[str, Any]:
    """Return the content of patroni.yml. `secrets` names the files in `secrets/`."""
    config: dict[str, Any] = {
        "scope": plan.cluster,
        "name": member.name,
        "journal_dir": layout.data_dir,
        "log": {"deduplicate_heartbeat_logs": True},  # An idle daemon would otherwise log a line every second.
        "restapi": {
            "listen": join_host_port(member.ip, plan.ports.rest),
            "connect_address": join_host_port(member.host, plan.ports.rest),
            "certfile": str(layout.certificate),
            "keyfile": str(layout.key),
            "authentication": {"username": "admin", "password_file": str(layout.secret("restapi"))},
        },
        "ctl": {"cacert": str(layout.ca)},
        **_dcs(plan, member, layout, secrets),
        "postgresql": _postgresql(plan, member, layout),
    }
    sized_parameters = dict(layout.parameters)
    workers = sized_parameters.pop("max_worker_processes", None)  # All members must have the same value.
    if sized_parameters:
        config["postgresql"]["parameters_default"] = sized_parameters
    if member.founder:
        config["bootstrap"] = _bootstrap(plan, layout, workers)
    if plan.source is not None:
        config["backup"] = {"source_stanza": plan.source.stanza, "source_config": str(layout.source_file)}
    if plan.repository and (port := plan.repository.standby_port):
        files = {"server_cacert": str(layout.ca), "server_cert": str(layout.certificate), "server_key": str(layout.key)}
        config.setdefault("backup", {}).update(server=join_host_port(member.ip, port), **files)
    config.setdefault("bootstrap", {})["founding_members"] = {each.name: plan.api_url(each) for each in plan.members}
    config["postgresql"]["dcs_on_members"] = _dcs_on_members(plan)
    if removed := sorted({former.name for former in plan.former_members if plan.machine(former.name) is None}):
        config["postgresql"]["removed_members"] = removed
    if plan.witness is not None:
        config["witnesses"] = {plan.witness.name: plan.witness.host}
    if plan.pooler:
        config["poolers"] = _poolers(plan.pooler.port, layout)
    if plan.dcs == "new-etcd":
        config["etcd_servers"] = {each.name: join_host_port(each.host, plan.ports.etcd) for each in plan.etcd_servers}
    if site := plan.other_site:
        config["other_site"] = {each.name: join_host_port(each.host, site.port) for each in site.members}
    if plan.virtual_ip is not None:
        keepalived = {"keepalived_config": str(layout.keepalived_file), "keepalived_unit": layout.keepalived_unit}
        config["virtual_ip"] = {
            "address": plan.virtual_ip.address,
            **(keepalived if plan.virtual_ip.keepalived else {}),
        }
    if plan.recoveries:
        config["restapi"]["http_extra_headers"] = {RECOVERIES_HEADER: f"{plan.cluster} {plan.recoveries}"}
    if label := step_label(plan):
        config["tags"] = {STEP_TAG: label}
    return config


def dynamic_settings(plan: Plan, worker_count: Any = None) -> dict[str, Any]:
    """Return the dynamic configuration of a new cluster, without `standby_cluster`."""
    parameters: dict[str, Any] = dict(plan.follow.parameters) if plan.follow else {}
    if worker_count and not (plan.other_site and plan.pending_follow):  # Both sites need the same value.
        parameters["max_worker_processes"] = max(int(worker_count), int(parameters.get("max_worker_processes", 0)))
    postgresql_section = {
        "use_pg_rewind": True,
        "remove_data_directory_on_rewind_failure": True,
        "remove_data_directory_on_missing_wal": True,
        "basebackup": {"checkpoint": "fast"},  # In strict mode, commits may be waiting for the new standby.
        **({"parameters": parameters} if parameters else {}),
    }
    settings = {
        **for_new_cluster(plan.failover_time),
        **replication_settings(plan),
        "warm_cache": True,
        "postgresql": postgresql_section,
    }
    if plan.repository is not None:  # It also keeps empty machines from running initdb while backups exist.
        settings["backup"] = {"every": "1d"}
    return settings


def _bootstrap(plan: Plan, layout: Layout, worker_count: Any) -> dict[str, Any]:
    """Return the section with which a founding member creates the cluster."""
    section: dict[str, Any] = {
        "dcs": dynamic_settings(plan, worker_count),
        "initdb": [{"encoding": "UTF8"}, "data-checksums"],
    }
    if plan.locale:  # It also determines the lc_* parameters, which initdb would take from the environment.
        section["initdb"].append({"locale": locale_names.effective(plan.locale)})
    if plan.pending_follow:
        section["dcs"]["standby_cluster"] = _standby_cluster(plan.pending_follow, layout)
    return section


def _standby_cluster(source: Follow, layout: Layout) -> dict[str, Any]:
    section = {
        "host": source.host,
        "port": source.port,
        "primary_slot_name": source.slot,
        "remote_sslmode": source.sslmode,
        "remote_sslrootcert": source.ca and layout.followed_ca.name,
        "discard_configuration": bool(source.system_identifier),
    }
    return {key: value for key, value in section.items() if value}


def witness(plan: Plan, machine: Member, layout: Layout) -> dict[str, Any]:
    """Return the content of a witness's patroni.yml, which its raft voter and `patronictl` read."""
    return {
        "scope": plan.cluster,
        "ctl": {"cacert": str(layout.ca)},
        **_dcs(plan, machine, layout, ()),
        "witnesses": {machine.name: machine.host},
    }


def _poolers(port: int, layout: Layout) -> dict[str, Any]:
    entry = {
        "name": POOLER,
        "conn": f"host={layout.pooler_dir} port={port} user=pgbouncer",
        "target": {"template": str(layout.pooler_template), "file": f"{layout.pooler_dir}/leader.ini"},
        "hba_file": f"{layout.pooler_dir}/hba.conf",
    }
    return {"list": [entry], "upgrade_hold": UPGRADE_HOLD}


def _dcs_on_members(plan: Plan) -> bool:
    """Return False for an existing etcd whose addresses all differ from those of the members."""
    member_hosts = {"localhost", "127.0.0.1", "::1"}
    member_hosts.update(name.lower() for member in plan.members for name in (member.name, member.host, member.ip))
    return plan.dcs != "etcd" or any(urlsplit(url).hostname in member_hosts for url in plan.etcd_urls)


def step_label(plan: Plan) -> str:
    """Return the step that `patronictl setup continue` waits for, such as `ca2-trust`, or an empty string."""
    steps = {f"ca{len(plan.former_cas) + 1}": plan.ca_step, f"raft{plan.password_serial + 1}": plan.raft_step}
    labels = [f"{subject}-{step}" for subject, step in steps.items() if step]
    return ",".join([*labels, "first-copy"] if plan.pending_follow else labels)


def replication_settings(plan: Plan) -> dict[str, Any]:
    mode, _, strict = plan.replication.partition("-")
    if mode == "async":
        return {"synchronous_mode": False}
    return {"synchronous_mode": "quorum" if mode == "quorum" else True, "synchronous_mode_strict": bool(strict)}


def _recovery_suffix(plan: Plan) -> str:
    """Return what distinguishes the files of the present DCS from those of the DCS before the last recovery."""
    return f"-recovery-{plan.recoveries}" if plan.recoveries else ""


def etcd_token(plan: Plan) -> str:
    """Return the value from which etcd derives its cluster ID."""
    return plan.cluster + _recovery_suffix(plan)


def _dcs(plan: Plan, member: Member, layout: Layout, secrets: Collection[str]) -> dict[str, Any]:
    if plan.dcs == "etcd":
        return {"etcd3": existing_etcd(plan, layout.secret(""), secrets)}
    if plan.dcs == "new-etcd":
        hosts = [join_host_port(server.host, plan.ports.etcd) for server in plan.etcd_servers]
        files = {"cacert": str(layout.ca), "cert": str(layout.certificate), "key": str(layout.key)}
        return {"etcd3": {"hosts": hosts, "protocol": "https", **files}}
    others = [other for other in plan.machines if other.name != member.name]
    partners = [plan.voter(other) for other in others or [member]]  # The list must not be empty.
    raft = {
        "self_addr": plan.voter(member),
        "partner_addrs": partners,
        "data_dir": f"{layout.dcs_dir or layout.data_dir}/raft{_recovery_suffix(plan)}",
        **raft_password_files(plan, layout.secret("")),
    }
    return {"raft": raft}


def raft_password_files(plan: Plan, directory: Path) -> dict[str, str]:
    """Return the keys of `raft` that name the password files. A voter uses the first password, and accepts both."""
    names = {"": ["raft"], "accept": ["raft-old", "raft"], "switch": ["raft", "raft-old"]}[plan.raft_step]
    keys = zip(("password_file", "second_password_file"), names, strict=False)
    return {key: str(directory / name) for key, name in keys}


def existing_etcd(plan: Plan, directory: Path, secrets: Collection[str]) -> dict[str, Any]:
    """Return the section `etcd3` for an existing etcd whose files are in `directory`."""
    return {
        "hosts": [url.partition("://")[2] for url in plan.etcd_urls],
        "protocol": plan.etcd_urls[0].partition(":")[0],
        **({"username": plan.etcd_username} if plan.etcd_username else {}),
        **{key: str(directory / name) for key, name in _ETCD_FILES.items() if name in secrets},
    }


def _postgresql(plan: Plan, member: Member, layout: Layout) -> dict[str, Any]:
    """Return the section `postgresql`. With the Unix socket, an expired certificate cannot lock the daemon out."""
    tls = {
        "sslmode": "verify-full",
        "sslrootcert": str(layout.verifying(layout.sites_ca if plan.other_site else layout.ca)),
    }
    port = plan.ports.postgresql
    return {
        "listen": f"*:{port}" if plan.listen_on_all else f"127.0.0.1,{join_host_port(member.ip, port)}",
        "connect_address": join_host_port(member.host, plan.ports.postgresql),
        "data_dir": f"{layout.data_dir}/{{version}}/data",
        "bin_dir": layout.bin_dir,
        **({"default_version": layout.version} if layout.version else {}),
        "pgpass": f"{layout.data_dir}/pgpass",
        "use_unix_socket": True,
        "use_unix_socket_repl": True,
        "authentication": {
            purpose: {"username": role, "password_file": str(layout.secret(purpose)), **tls}
            for purpose, role in asdict(plan.roles).items()
        },
        "parameters": {
            "unix_socket_directories": layout.socket_dir,
            "password_encryption": "scram-sha-256",
            "ssl": "on",
            "ssl_cert_file": layout.company_certificate or str(layout.certificate),
            "ssl_key_file": layout.company_key or str(layout.key),
        },
        "pg_hba": _pg_hba(plan, layout),
    }


def _pg_hba(plan: Plan, layout: Layout) -> list[str]:
    peer = [f"local all {SUPERUSER} peer"] if layout.os_user == SUPERUSER else []
    local = [f"local all all {_method(plan)}", f"local replication {plan.roles.replication} scram-sha-256"]
    return [*peer, *local, *network_rules(plan)]


def _method(plan: Plan) -> str:
    """Return the authentication method for applications. With md5, a role with a SCRAM password still uses SCRAM."""
    return "md5" if plan.follow and plan.follow.md5 else "scram-sha-256"


def network_rules(plan: Plan) -> list[str]:
    """Return the rules of pg_hba for connections over the network."""
    clients = (f"hostssl all all {network} {_method(plan)}" for network in plan.clients)
    return list(dict.fromkeys((*member_rules(plan), *clients)))


def member_addresses(plan: Plan) -> list[str]:
    """Return the addresses of the members, including those of the other site, as pg_hba writes them."""
    ips = dict.fromkeys(member.ip for member in (*plan.members, *(plan.other_site.members if plan.other_site else ())))
    return [f"{ip}/{128 if ':' in ip else 32}" for ip in ips]


def member_rules(plan: Plan) -> list[str]:
    """Return the rules of pg_hba for connections from the members."""
    return _from_members(plan, "all")


def rules_for_own_roles(plan: Plan) -> list[str]:
    """Return the rules that replication, rewinds, backups and the pooler's lookup of passwords need."""
    return _from_members(plan, ",".join(dict.fromkeys(astuple(plan.roles))))


def _from_members(plan: Plan, roles: str) -> list[str]:
    members = member_addresses(plan)
    return [
        *(f"hostssl replication {plan.roles.replication} {address} scram-sha-256" for address in members),
        *(f"hostssl all {roles} {address} {_method(plan)}" for address in members),
    ]


def etcd(plan: Plan, member: Member, layout: Layout) -> str:
    """Return the configuration file of an etcd server. Clients and peers need a certificate from the cluster's CA."""

    def url(host: str, port: int) -> str:
        return f"https://{join_host_port(host, port)}"

    tls = {
        "cert-file": str(layout.certificate),
        "key-file": str(layout.key),
        "trusted-ca-file": str(layout.ca),
        "client-cert-auth": True,
    }
    peers = (f"{server.name}={plan.etcd_peer_url(server)}" for server in plan.etcd_servers)
    config = {
        "name": member.name,
        "data-dir": f"{layout.dcs_dir or layout.data_dir}/etcd{_recovery_suffix(plan)}",
        "listen-client-urls": url(member.ip, plan.ports.etcd),
        "advertise-client-urls": url(member.host, plan.ports.etcd),
        "listen-peer-urls": url(member.ip, plan.ports.etcd_peer),
        "initial-advertise-peer-urls": plan.etcd_peer_url(member),
        "initial-cluster": ",".join(peers),
        "initial-cluster-state": "new",
        "initial-cluster-token": etcd_token(plan),
        "pre-vote": True,  # With etcd 3.4, a server that returns from a partition would otherwise depose the leader.
        "enable-grpc-gateway": True,  # Patroni needs it, and etcd 3.4 turns it off when it reads a file.
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "1h",
        "client-transport-security": tls,
        "peer-transport-security": dict(tls),
    }
    # JSON is valid YAML, and quotes every string. etcd would read an unquoted name such as y or 1e3 as another type.
    return f"{ETCD_HEADER}{json.dumps(config, indent=2)}\n"


def etcd_unit(program: str, layout: Layout) -> str:
    """Return the unit of the etcd server. It is not Type=notify, because etcd is ready only with a majority."""
    return f"""\
# Written once by patronictl setup.
[Unit]
Description=etcd for {layout.unit}
After=network-online.target
Wants=network-online.target
Before={layout.unit}
RequiresMountsFor={layout.data_dir}

[Service]
User={layout.os_user}
ExecStart={program} --config-file {layout.etcd_file}
Restart=on-failure
RestartSec=2
# Without a majority, etcd may not react to SIGTERM. It survives being killed.
TimeoutStopSec=15
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""


def merge(current: Any, before: Any, after: Any) -> Any:
    """Return the operator's configuration `current` with the changes from the generated `before` to `after`.

    A key that the operator has removed stays removed, and a list keeps the operator's entries. A new entry goes behind
    its generated predecessor, because order matters in pg_hba.conf. Any other changed value replaces the operator's."""
    if before == after:
        return current
    if isinstance(current, Mapping) and isinstance(before or {}, Mapping) and isinstance(after, Mapping):
        before = before or {}  # The operator may have written a section that the new configuration has too.
        result = {key: value for key, value in current.items() if key in after or key not in before}
        for key in ("tags", "poolers"):  # If such a section is no longer generated, the operator's part of it stays.
            if key in before and key not in after and (operator_part := merge(current.get(key), before[key], {})):
                result[key] = operator_part
        changed = (key for key in after if before.get(key) != after[key] and (key in current or key not in before))
        return result | {key: merge(current.get(key), before.get(key), after[key]) for key in changed}
    if current != before and all(isinstance(value, list) for value in (current, before, after)):
        items = [item for item in current if item in after or item not in before]
        insert_at = 0
        for item in after:
            if item not in before and item not in items:
                items.insert(insert_at, item)
            if item in items:
                insert_at = items.index(item) + 1
        return items
    return after
