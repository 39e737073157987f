"""A company's CAs: a root, and an intermediate that issues certificates with only DNS names and one purpose."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_Signer = tuple[x509.Certificate, ec.EllipticCurvePrivateKey]


def settings(directory: Path | str) -> dict[str, Any]:
    """Return the keys of `local` in cluster.yml for the files that `CompanyCa.issue` writes."""
    roles = {role: {"sslrootcert": f"{directory}/root.pem"} for role in ("superuser", "replication", "rewind")}
    parameters = {"ssl_cert_file": f"{directory}/db.pem", "ssl_key_file": f"{directory}/db.key"}
    return {"postgresql": {"parameters": parameters, "authentication": roles}}


class CompanyCa:
    def __init__(self, name: str = "Company") -> None:
        self._root = _sign(f"{name} root", None, 900, x509.BasicConstraints(True, None))
        self._issuer = _sign(f"{name} issuer", self._root, 800, x509.BasicConstraints(True, 0))

    def issue(self, directory: Path, *names: str, days: int = 7, for_server: bool = True, chain: bool = True) -> int:
        """Write root.pem, db.pem and db.key, and return the serial number of the certificate."""
        usage = ExtendedKeyUsageOID.SERVER_AUTH if for_server else ExtendedKeyUsageOID.CLIENT_AUTH
        extensions = x509.SubjectAlternativeName([*map(x509.DNSName, names)]), x509.ExtendedKeyUsage([usage])
        certificate, key = _sign("db", self._issuer, days, *extensions)
        directory.mkdir(exist_ok=True)
        (directory / "root.pem").write_bytes(self._root[0].public_bytes(Encoding.PEM))
        intermediate = self._issuer[0].public_bytes(Encoding.PEM) if chain else b""
        (directory / "db.pem").write_bytes(certificate.public_bytes(Encoding.PEM) + intermediate)
        (directory / "db.key").touch(0o600)
        (directory / "db.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return certificate.serial_number


def _sign(name: str, signer: _Signer | None, days: int, *extensions: x509.ExtensionType) -> _Signer:
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    builder = x509.CertificateBuilder(
        issuer_name=signer[0].subject if signer else subject,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now - timedelta(days=2),
        not_valid_after=now + timedelta(days=days),
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(signer[1] if signer else key, hashes.SHA256()), key
