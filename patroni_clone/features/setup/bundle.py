"""The bundle: one JSON file with everything that a member needs. It contains secrets, but not the CA's key."""

import sys
from datetime import UTC, datetime
from typing import Literal

import msgspec
from msgspec import Struct

from ...domain.advice import patronictl
from . import certificates
from .plan import Member, Plan, SetupError
from .plan_checks import check

SecretName = Literal[
    "superuser", "replication", "rewind", "restapi", "raft", "raft-old",
    "etcd", "etcd-ca.pem", "etcd-client.pem", "etcd-client.key",
    "backup-s3-key", "backup-s3-ca.pem", "backup-passphrase",
    "source-s3-key", "source-s3-ca.pem", "source-passphrase",
    "settings", "pgbackrest",
]  # fmt: skip
"""The names of the files in `secrets/`. Those that begin with `etcd` belong to an existing etcd."""
STATE_FILE = "state.json"
OWN_SECRETS = (
    *("superuser", "replication", "rewind", "restapi", "raft", "raft-old"),
    *("settings", "pgbackrest", "pgpass", STATE_FILE),
)
"""The names in `secrets/` that the operator does not supply."""

_MAX_BYTES = 4 << 20
_REMEDY = "Copy the file NAME.bundle from the setup directory again"


def generated_secrets(plan: Plan) -> tuple[SecretName, ...]:
    """Return the names of the random passwords that a cluster needs."""
    always: tuple[SecretName, ...] = ("superuser", "replication", "rewind", "restapi")
    if plan.dcs != "raft":
        return always
    return (*always, "raft-old", "raft") if plan.raft_step else (*always, "raft")


def witness_secrets(plan: Plan) -> tuple[SecretName, ...]:
    """Return the names of the only secrets that a witness gets."""
    return tuple(name for name in generated_secrets(plan) if name in ("raft", "raft-old"))


def repository_secrets(plan: Plan) -> tuple[SecretName, ...]:
    """Return the names of the files that the backup repository and the source need. The operator provides them."""
    own, source = plan.repository, plan.source.repository if plan.source else None
    needed: dict[SecretName, object] = {
        "backup-s3-key": own and own.bucket,
        "backup-s3-ca.pem": own and own.own_ca,
        "backup-passphrase": own and own.encrypted,
        "source-s3-key": source and source.bucket,
        "source-s3-ca.pem": source and source.own_ca,
        "source-passphrase": source and source.encrypted,
    }
    return tuple(name for name, is_needed in needed.items() if is_needed)


def format_for(plan: Plan) -> Literal[1, 2, 3]:
    """Return the format of a plan's bundles. Releases before 1.4.0 refuse format 2, and those up to 1.6.0 format 3.

    They would otherwise ignore what they do not know, and for example run initdb instead of copying the source."""
    if any(plan.etcd_peer_host(each) != each.host for each in (*plan.etcd_servers, *plan.former_members)):
        return 3
    if plan.repository and plan.repository.standby_port:
        return 3
    return 2 if plan.follow or plan.witness or plan.other_site or plan.pooler else 1


class Bundle(Struct, frozen=True, kw_only=True):
    """The content of a bundle. `warning` tells a reader that the file holds secrets."""

    warning: str = "This file contains the cluster's passwords and a private key. Delete it after installing it."
    format: Literal[1, 2, 3] = 1
    name: str
    plan: Plan
    ca: str
    """The CA, followed by the previous ones as long as the members trust them."""
    certificate: str
    key: str
    secrets: dict[SecretName, str]

    def __repr__(self) -> str:
        return f"Bundle({self.name!r})"

    @property
    def member(self) -> Member:
        member = self.plan.machine(self.name)
        assert member is not None
        return member

    @property
    def is_witness(self) -> bool:
        return self.plan.witness is not None and self.plan.witness.name == self.name


def encode(value: Struct) -> str:
    return msgspec.json.format(msgspec.json.encode(value)).decode() + "\n"


def read(path: str) -> Bundle:
    """Read and check a bundle. The path `-` means standard input. Raises SetupError."""
    try:
        if path == "-":
            content = sys.stdin.buffer.read(_MAX_BYTES)
        else:
            with open(path, "rb") as stream:
                content = stream.read(_MAX_BYTES)
    except OSError as error:
        raise SetupError(f"The bundle {path} cannot be read: {error.strerror}") from None
    source = "Standard input" if path == "-" else path
    try:
        bundle = msgspec.json.decode(content, type=Bundle)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        raise SetupError(f"{source} is not a bundle of this version of patronictl. {_REMEDY}") from None
    return verified(bundle, source)


def verified(bundle: Bundle, source: str) -> Bundle:
    """Return a bundle that is complete, and valid by this machine's clock. Raises SetupError, which names `source`."""
    check(bundle.plan)
    needed = (*generated_secrets(bundle.plan), *repository_secrets(bundle.plan))
    if bundle.is_witness:
        needed = witness_secrets(bundle.plan)
    complete = bundle.plan.machine(bundle.name) and all(map(bundle.secrets.get, needed))
    if not complete or not certificates.belongs_together(bundle.certificate, bundle.key, bundle.ca):
        raise SetupError(f"{source} is damaged. {_REMEDY}")
    begin, end = certificates.validity(bundle.certificate)
    if not begin <= datetime.now(UTC) <= end:
        raise SetupError(
            f"The bundle's certificate is valid only from {begin:%Y-%m-%d} to {end:%Y-%m-%d}. Correct this machine's "
            f"clock, or get a new bundle with: {patronictl('setup renew')}"
        )
    return bundle
