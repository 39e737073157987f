"""Tells from a setup directory whether the members present a certificate of the operator's own CA."""

from pathlib import Path

from ..description.keys import FILE
from ..plan import Plan, SetupError
from ..settings import company_certificate
from .contents import local_settings, read


def company_root(directory: Path) -> str:
    """Return the root CA's file if the members present the operator's certificate, and otherwise an empty string."""
    given = company_certificate.files(local_settings(directory))
    return given.roots[0] if given.certificate and given.roots else ""


def check_other_site(directory: Path, plan: Plan) -> None:
    """Refuse a certificate that one of two sites could not verify, if both setup directories are here."""
    other = (directory / plan.other_site.directory).resolve() if plan.other_site else None
    try:
        if other is None or read(other) is None:
            return
    except SetupError:  # `apply` warns of it.
        return
    for server, client in ((directory, other), (other, directory)):
        if company_root(server) and not company_certificate.files(local_settings(client)).roots:
            raise SetupError(
                f"The replication between the sites would fail, because {server / FILE} names a certificate, but "
                f"{client / FILE} has no sslrootcert. Add its root CA there, and apply that directory first"
            )
