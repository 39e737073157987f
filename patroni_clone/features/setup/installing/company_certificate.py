"""Checks a certificate of the operator's own CA, and moves a member to it or away from it.

A change has up to three steps, which `apply` takes on all members in turn, so that each can always verify the others:
the members trust the new root CAs, switch to the new certificate, and forget the previous root CAs."""

import os
import pwd
import re
import ssl
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Literal, get_args

from msgspec.structs import replace

from ....domain.advice import patronictl
from ..bundle import Bundle
from ..configuration import Layout
from ..host.machine import run_as
from ..plan import Member, SetupError
from ..settings import company_certificate, validation

Step = Literal["trust", "switch", "forget"]
_PEM = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_EXPIRED, _NOT_YET_VALID, _WRONG_NAME, _WRONG_ADDRESS = 10, 9, 62, 64
"""OpenSSL's results of a verification."""


def _wanted(bundle: Bundle) -> company_certificate.Files:
    return company_certificate.files(validation.bundled(bundle.secrets))


def _read_cas(*paths: str) -> tuple[str, ...]:
    """Return the certificates in these files. `check` reports a file that cannot be read."""
    found: list[str] = []
    for path in filter(os.path.isfile, paths):
        with suppress(OSError):
            found += _PEM.findall(Path(path).read_text(encoding="ascii", errors="ignore"))
    return tuple(dict.fromkeys(f"{certificate}\n" for certificate in found))


def next_step(bundle: Bundle, layout: Layout) -> Step:
    """Return the first step that an installed member has yet to take. The last one may have nothing to do."""
    wanted = _wanted(bundle)
    if not set(_read_cas(*wanted.roots)) <= set(layout.company_cas or ()):
        return "trust"
    return (
        "forget" if (wanted.certificate, wanted.key) == (layout.company_certificate, layout.company_key) else "switch"
    )


def earliest(*steps: Step) -> Step:
    return min(steps, key=get_args(Step).index)


def after_step(bundle: Bundle, layout: Layout, step: Step) -> Layout:
    """Return the layout after this step and those before it."""
    wanted = _wanted(bundle)
    if not wanted.roots and layout.company_cas is None:
        return layout
    # The other site is applied separately, so it may still present a certificate of a previous CA.
    kept_cas = () if step == "forget" and not bundle.plan.other_site else layout.company_cas or ()
    layout = replace(layout, company_cas=tuple(sorted({*kept_cas, *_read_cas(*wanted.roots)})))
    return (
        layout if step == "trust" else replace(layout, company_certificate=wanted.certificate, company_key=wanted.key)
    )


def server_cas(bundle: Bundle, layout: Layout) -> str:
    """Return all CAs that verify the PostgreSQL servers of the members and of the other site."""
    site = bundle.plan.other_site
    return "".join((bundle.ca, site.ca if site else "", *(layout.company_cas or ())))


def verified_link(member: Member, ca_file: str) -> dict[str, str]:
    """Return libpq's parameters for a member. They verify its name, because a certificate may have no IP address."""
    return {"host": member.host, "hostaddr": member.ip, "sslmode": "verify-full", "sslrootcert": ca_file}


def check(bundle: Bundle, user: pwd.struct_passwd) -> None:
    """Raise SetupError unless PostgreSQL can load the files of the settings, and the other members accept them."""
    wanted = _wanted(bundle)
    problems = list(_file_problems(wanted, user))
    if wanted.certificate and not problems:
        problems += _tls_problems(wanted, bundle.member.host)
    if lines := "".join(f"\n    {problem}." for problem in problems):
        raise SetupError(f"{bundle.name} cannot use the certificate files that {validation.PLACE} names:{lines}")


def _file_problems(wanted: company_certificate.Files, user: pwd.struct_passwd) -> Iterator[str]:
    for path in dict.fromkeys(filter(None, (wanted.certificate, wanted.key, *wanted.roots))):
        if not os.path.isfile(path):
            yield f"{path} is missing. Put the file on this machine, or correct the path"
        elif run_as(user, "test", "-r", path).returncode:
            yield f"The OS user {user.pw_name} cannot read {path}. Give it access to the file and its directories"
        elif path == wanted.key:
            found = os.stat(path)  # The mode may be at most 0600, or 0640 if root owns the key.
            if found.st_uid not in (0, user.pw_uid) or found.st_mode & (0o077 if found.st_uid else 0o037):
                yield f"PostgreSQL refuses the permissions of {path}. Give it to {user.pw_name}, with mode 0600"
        elif not _is_loadable(_read_cas(path)):
            yield f"{path} is damaged, or has no certificate in PEM format. Replace it"


def _is_loadable(certificates: tuple[str, ...]) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata="".join(certificates))
    except ssl.SSLError, ValueError:
        return False
    return True


def _tls_problems(wanted: company_certificate.Files, host: str) -> Iterator[str]:
    """Let OpenSSL judge the files in a handshake, as it will in PostgreSQL and libpq."""
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.load_verify_locations(cadata="".join(_read_cas(*wanted.roots)))
    try:
        server.load_cert_chain(wanted.certificate, wanted.key, password="")
    except OSError:
        yield (
            f"{wanted.key} is not the key of the first certificate in {wanted.certificate}, or has a passphrase. "
            "Install a matching pair without a passphrase"
        )
        return
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()  # These buffers carry the bytes to the server and to the client.
    peers = client.wrap_bio(down, up, server_hostname=host), server.wrap_bio(up, down, server_side=True)
    try:
        for peer in peers * 3:  # The client and the server take turns, and three rounds complete a handshake.
            with suppress(ssl.SSLWantReadError):
                peer.do_handshake()
    except ssl.SSLCertVerificationError as error:
        rename = patronictl("setup replace-member", operands=["NAME=HOST"])
        wrong_name = f"Have it issued for {host}, or give the member a name that it has, with: {rename}"
        remedy = {
            _EXPIRED: "Renew it, or the CA certificate that has expired",
            _NOT_YET_VALID: "Check this machine's clock",
            _WRONG_NAME: wrong_name,
            _WRONG_ADDRESS: wrong_name,
        }.get(
            error.verify_code,
            f"It must allow serverAuth, be followed by its intermediate CAs, and have its root CA in {wanted.roots[0]}",
        )
        yield f"The members would refuse {wanted.certificate} ({error.verify_message.rstrip('.')}). {remedy}"
    except ssl.SSLError as error:
        yield f"A TLS handshake with {wanted.certificate} fails ({error.reason}). Have another certificate issued"
