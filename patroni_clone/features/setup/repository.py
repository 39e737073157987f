"""Turns the options of `setup create` and `setup set-repository` into a backup repository and its secrets."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from msgspec.structs import replace

from . import certificates
from .bundle import SecretName
from .changes import read_text
from .plan import Option, OptionError, Repository, SetupError, Source, parse_host
from .plan_checks import check_repository

_S3_OPTIONS = ("s3_endpoint", "s3_region", "s3_uri_style", "s3_key_file", "s3_cacert")
_OPTIONS = ("keep_days", "passphrase_file", "backup_from", "backup_port", *_S3_OPTIONS)
_BACKUP_PORT = 8432
_FILES: Mapping[str, SecretName] = {
    "s3_key_file": "backup-s3-key",
    "s3_cacert": "backup-s3-ca.pem",
    "passphrase_file": "backup-passphrase",
    "source_s3_key_file": "source-s3-key",
    "source_s3_cacert": "source-s3-ca.pem",
    "source_passphrase_file": "source-passphrase",
}


def from_options(options: Mapping[str, Any], stored: Repository | None = None) -> Repository | None:
    """Return the repository that the options describe, or None if they name none. Raises SetupError.

    An omitted option keeps its value in `stored`, if that repository has the same location."""
    if not options.get("repository"):
        if given := [name for name in _OPTIONS if options.get(name)]:
            raise SetupError(f"{_spelled(given[0])} is for a backup repository, and needs --repository")
        return None
    result = _parse_location(options["repository"])
    if stored is not None and stored.location == result.location:
        result = stored
    if not result.bucket and (given := [name for name in _S3_OPTIONS if options.get(name)]):
        raise OptionError(t"{_option(given[0])} is for a repository of the form s3://BUCKET/PATH")
    if result.bucket and not result.host and not (options.get("s3_endpoint") and options.get("s3_key_file")):
        endpoint = Option("--s3-endpoint https://HOST", "s3_endpoint: https://HOST")
        key = Option("--s3-key-file FILE", "s3_key: !secret NAME")
        raise OptionError(t"An S3 repository needs {endpoint} and {key}")
    host, port = _parse_endpoint(options["s3_endpoint"]) if options.get("s3_endpoint") else (result.host, result.port)
    from_standby = options["backup_from"] == "standby" if options.get("backup_from") else bool(result.standby_port)
    if options.get("backup_port") and not from_standby:
        standby = Option("--backup-from standby", "backup_from: standby")
        raise OptionError(t"{_option('backup_port')} needs {standby}")
    result = replace(
        result,
        standby_port=(options.get("backup_port") or result.standby_port or _BACKUP_PORT) if from_standby else 0,
        keep_days=options.get("keep_days") or result.keep_days,
        encrypted=bool(options.get("passphrase_file")) or result.encrypted,
        host=host,
        port=port,
        region=options.get("s3_region") or result.region,
        uri_style=options.get("s3_uri_style") or result.uri_style,
        own_ca=bool(options.get("s3_cacert")) or result.own_ca,
    )
    check_repository(result)
    return result


def source_from_options(options: Mapping[str, Any]) -> Source | None:
    """Return what the options `--source-...` describe, or None if there are none. Raises SetupError."""
    given = {name.removeprefix("source_"): value for name, value in options.items() if name.startswith("source_")}
    try:
        found = from_options(given)
    except SetupError as error:  # The message must name the options as the operator has typed them.
        raise SetupError(re.sub(r"(?<!\S)--", "--source-", error.message)) from None
    if bool(found) != bool(given.get("stanza")):
        raise SetupError("A copy needs both --source-stanza and --source-repository")
    return Source(given["stanza"], found) if found else None


def _spelled(option: str) -> str:
    return f"--{option.replace('_', '-')}"


def _option(name: str) -> Option:
    return Option(_spelled(name), name.removesuffix("_file"))


def _parse_location(text: str) -> Repository:
    if text.startswith("/"):
        return Repository("/" + os.path.normpath(text).lstrip("/"))
    bucket, _, path = text.removeprefix("s3://").partition("/")
    if not text.startswith("s3://") or not bucket:
        raise SetupError("The repository must be an absolute path, such as /backup, or have the form s3://BUCKET/PATH")
    return Repository("/" + path.strip("/"), bucket=bucket)


def _parse_endpoint(text: str) -> tuple[str, int]:
    option = _option("s3_endpoint")
    if "@" in text:
        raise OptionError(t"{option} must not contain a login. Use {_option('s3_key_file')}")
    try:
        url = urlsplit(text if "://" in text else f"https://{text}")
        port = url.port
    except ValueError as error:
        raise OptionError(t"{option} is not a URL: {error}") from None
    if url.scheme != "https" or url.path.strip("/") or url.query or port == 0:
        raise OptionError(t"{option} must have the form https://HOST or https://HOST:PORT")
    return parse_host(url.hostname or "", "The host of the S3 server"), port or 443


def read_secrets(options: Mapping[str, Any]) -> dict[SecretName, str]:
    """Return the content of the files that the options name. Raises SetupError, which quotes no secret."""
    found: dict[SecretName, str] = {}
    for option, name in _FILES.items():
        if path := options.get(option):
            content = read_text(Path(path))
            if content is None:
                raise SetupError(f"{_spelled(option)}: the file {path} is missing")
            found[name] = content.strip() + "\n"
            check_secret(name, found[name], f"{_spelled(option)}: {path}")
    return found


def check_secret(name: SecretName, content: str, place: str) -> None:
    """Check that a secret has its form. A line break in it would add an option to pgBackRest's file."""
    text = content.strip()
    if name.endswith("-s3-ca.pem"):
        if not certificates.split(content):
            raise SetupError(f"{place} must contain a certificate in PEM format")
    elif name.endswith("-s3-key"):
        if not (re.fullmatch(r"[^\s:]+:\S+", text) and text.isprintable()):
            raise SetupError(f"{place} must contain one line of the form ACCESS_KEY_ID:SECRET_ACCESS_KEY")
    elif not (text and text.isprintable()):
        raise SetupError(f"{place} must contain the passphrase on one line")
