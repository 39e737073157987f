"""Checks the settings with the checks of `patroni --validate-config`, before any member gets them."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from ....config import schema, version_placeholder
from ....config.checks.spelling import file_findings
from ....config.checks.unused import unused_keys
from ....config.document import MAX_BYTES, ConfigError, Document, decode, parse_document
from ....config.finding import Finding, error
from ....config.keys.dcs import DCS_NAMES
from ....configtool import content, machine
from ....domain.values import lookup, patched
from ....system.addresses import is_address
from .. import configuration
from ..bundle import SecretName
from ..description.keys import FILE
from ..plan import Plan, SetupError
from . import company_certificate
from .merging import combine, leaves, without_empty

PLACE = f"the key local of {FILE}"

_ANY_MACHINE = configuration.Layout("/etc/patroni", "/var/lib/postgresql", "/usr/bin", "/run/postgresql", "postgres")
_OVERRIDABLE = (  # The operator may set these keys although setup generates them.
    "log",
    "journal_dir",
    "postgresql.pg_hba",
    "postgresql.dcs_on_members",
    "postgresql.parameters.password_encryption",
)
_RESERVED = (
    *("bootstrap", "namespace", "restapi.authentication", "postgresql.authentication", "postgresql.removed_members"),
    *("postgresql.parameters.hba_file", "witnesses", "etcd_servers", "other_site"),
    f"tags.{configuration.STEP_TAG}",
    *(path for path in schema.LOCAL if path.startswith("postgresql.pg_hba_")),
    *DCS_NAMES,
)
"""The keys that would defeat the generated ones, which are reserved too."""
_METHODS = (
    *("trust", "reject", "scram-sha-256", "md5", "password", "gss", "ident", "peer"),
    *("ldap", "radius", "cert", "pam", "oauth"),
)


def parse(text: str, source: str = PLACE) -> Document:
    """Parse the settings. Raises SetupError."""
    try:
        document = parse_document(text.encode(), source)
    except ConfigError as problem:
        raise SetupError(str(problem)) from None
    document.data = without_empty(document.data)
    return document


def bundled(secrets: Mapping[SecretName, str]) -> dict[str, Any]:
    """Return the parsed settings from a bundle's secrets. They are empty if it has none. Raises SetupError."""
    return parse(secrets.get("settings", "")).data


def file_text(path: Path) -> str:
    """Return the text of the operator's file, which may be missing or come from Windows. Raises SetupError."""
    try:
        with path.open("rb") as stream:
            return re.sub(r"\r\n?", "\n", decode(stream.read(MAX_BYTES + 1), str(path)))
    except FileNotFoundError:
        return ""
    except OSError as problem:
        raise SetupError(f"{path} cannot be read: {problem.strerror}") from None
    except ConfigError as problem:
        raise SetupError(str(problem)) from None


def check(document: Document, plan: Plan, secrets: Collection[str] = ()) -> None:
    """Check the settings without a machine. The values at the paths `secrets` are not known here. Raises SetupError."""
    _refuse(_duplicate_keys(document), document)
    if not document.data:
        return
    generated = configuration.daemon(plan, plan.members[0], _ANY_MACHINE, ())
    _refuse(_reserved_keys(company_certificate.without_files(document.data), generated), document)
    _refuse(company_certificate.findings(document.data), document)
    config = patched(generated, document.data)  # The rules of pg_hba keep their numbers, which locate them in the file.
    found = [*file_findings(document), *content.findings(config), *_unknown_methods(config)]
    found = [finding for finding in found if finding.path not in secrets]
    ineffective = {finding.path for finding in unused_keys(config)}
    _refuse((f for f in found if f.level == "error" or f.refused or f.path in ineffective), document)


def check_machine(text: str, generated: Mapping[str, Any], plan: Plan) -> list[str]:
    """Check the settings against this machine's programs and files, and return the warnings. Raises SetupError."""
    document = Document(parse(text).data)  # The lines of this text are not those of the description.
    try:
        config = version_placeholder.of_this_machine(combine(generated, document.data, plan))
    except ConfigError as problem:
        raise SetupError(str(problem)) from None
    operator_keys = dict(leaves(document.data))
    without_dcs = {name: section for name, section in config.items() if name not in DCS_NAMES}
    found = [*content.findings(config), *machine.findings(without_dcs, (), ports=False)]
    found = [finding for finding in found if _is_within(finding.path, operator_keys)]
    _refuse((finding for finding in found if finding.level == "error"), document)
    return [_line(finding, document) for finding in found]


def _is_within(path: str, sections: Iterable[str]) -> bool:
    return any(f"{path}.".lower().startswith(f"{section}.".lower()) for section in sections)


def _duplicate_keys(document: Document) -> Iterator[Finding]:
    """Report the repeated keys, because a second section `postgresql` would remove the pg_hba rules of the first."""
    for path, first, _ in document.duplicates:
        yield error(path, None, "is set twice", f"merge it with the one at line {first.line}")


def _reserved_keys(settings: Mapping[str, Any], generated: Mapping[str, Any]) -> Iterator[Finding]:
    reserved = [*_RESERVED, *(path for path, _ in leaves(generated) if not _is_within(path, _OVERRIDABLE))]
    for path, _ in leaves(settings):
        if _is_within(path, reserved):
            remedy = "move it to the key dynamic" if _is_within(path, ["bootstrap.dcs"]) else "remove it"
            yield error(path, None, "is managed by `patronictl setup`", remedy)


def _unknown_methods(config: Mapping[str, Any]) -> Iterator[Finding]:
    """Report the rules of pg_hba with an unknown method, with which a new member's server would not start."""
    rules = lookup(config, "postgresql.pg_hba")
    for number, rule in enumerate(rules if isinstance(rules, list) else ()):
        fields = [field.strip('"') for field in re.findall(r'(?:"[^"]*"|,\s*|[^\s"#])+|#.*', str(rule))]
        if len(fields) > 3 and fields[0].startswith(("local", "host")):
            method_index = 3 if fields[0] == "local" else 5 if is_address(fields[3]) else 4  # 5 allows for a netmask.
            if not set(fields[method_index : method_index + 1]) & set(_METHODS):
                hint = f"use one of {', '.join(_METHODS)}"
                yield error(f"postgresql.pg_hba.{number}", rule, "has no known authentication method", hint)


def _line(finding: Finding, document: Document) -> str:
    return replace(finding, strict=True).line(document.places)


def _refuse(findings: Iterable[Finding], document: Document) -> None:
    """Raise SetupError if there are findings. It lists the first finding for each key."""
    first: dict[str, Finding] = {}
    for finding in findings:
        first.setdefault(finding.path, finding)
    if lines := "".join(f"\n    {_line(finding, document)}" for finding in first.values()):
        raise SetupError(f"Correct the following settings, and repeat the command:{lines}")
