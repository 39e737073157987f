"""Parses HTTP requests and encodes responses. This module does no I/O.

Responses use HTTP/1.0 framing, in which the end of the connection ends the body, because load balancers and exporters
expect that. A client that sends `Connection: keep-alive` gets a `Content-Length` and may send another request.
"""

import json
import logging
import math
import re
from collections.abc import Mapping
from email.utils import formatdate
from http import HTTPStatus
from typing import Any, NoReturn
from urllib.parse import parse_qsl

from msgspec import Struct, field

from ..domain.values import MAX_DEPTH

logger = logging.getLogger(__name__)

MAX_HEAD_BYTES = 65536
MAX_HEADERS = 100
MAX_BODY_BYTES = 1 << 20

JSON, TEXT, ERROR_PAGE = "application/json", "text/html", "text/html;charset=utf-8"

HARMLESS = (("Content-Security-Policy", "default-src 'none'; sandbox"), ("X-Content-Type-Options", "nosniff"))
"""Headers that keep a browser from running scripts in a response.

A response may repeat text from the request or from another member, and clients expect plain messages to have the type
text/html.
"""
_PHRASES: Mapping[int, tuple[str, str]] = {int(status): (status.phrase, status.description) for status in HTTPStatus}
_HTML_ESCAPES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})  # The module `html` takes 0.3 MiB.
_ERROR_PAGE = """<!DOCTYPE html>
<html lang="en">
<head><meta charset="utf-8"><title>Error response</title></head>
<body>
<h1>Error response</h1>
<p>Error code: {code}</p>
<p>Message: {message}.</p>
<p>Error code explanation: {code} - {explain}.</p>
{detail}</body>
</html>
"""
_EMPTY_LINE = re.compile(rb"\r?\n\r?\n")
_VERSION = re.compile(r"HTTP/(\d{1,10})\.(\d{1,10})")


class HttpRequest(Struct, frozen=True):
    """A complete request."""

    method: str
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    """The first value of each parameter. Blank values are omitted."""
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    """None if the request has neither a Content-Length nor a chunked body."""
    client: str = ""
    """The client's IP address. An IPv4 address has its usual notation, even on a dual-stack socket."""
    certified: bool = False
    """True if the client has presented a certificate that the TLS layer has validated."""

    @property
    def segment(self) -> str:
        """The first segment of the path, or an empty string for `/`."""
        return self.path.removeprefix("/").partition("/")[0]

    @property
    def keep_alive(self) -> bool:
        """True if the client has asked for keep-alive.

        Otherwise it expects the connection to close, even in HTTP/1.1.
        """
        return "keep-alive" in self.headers.get("connection", "").lower()


class Response(Struct, frozen=True):
    """A response. An error page has none of the configured extra headers, and it closes the connection."""

    status: int
    body: bytes = b""
    content_type: str = TEXT
    headers: tuple[tuple[str, str], ...] = ()
    bare: bool = False
    """If True, only the status line is sent."""
    phrase: str | None = None
    """Replaces the standard phrase of the status in an error page."""


class Reply(Exception):
    """Raised to stop handling a request and send the given response."""

    def __init__(self, response: Response) -> None:
        super().__init__(response.status)
        self.response = response


def text(status: int, body: str, *headers: tuple[str, str]) -> Response:
    return Response(status, body.encode("utf-8", "replace"), TEXT, (*headers, *(HARMLESS if "<" in body else ())))


def json_response(status: int, value: object) -> Response:
    return Response(status, json.dumps(value).encode(), JSON)


BARE: Mapping[int, Response] = {status: Response(status, bare=True) for status in (200, 503)}


def error_page(status: int, explain: str | None = None, phrase: str | None = None) -> Response:
    """Return an error page with the text of Python's http.server, as in Patroni, followed by the sentence `explain`."""
    short, long = _PHRASES.get(status, ("???", "???"))
    detail = f"<p>Detail: {explain.translate(_HTML_ESCAPES)}.</p>\n" if explain and explain != long else ""
    message = (phrase or short).translate(_HTML_ESCAPES)
    page = _ERROR_PAGE.format(code=status, message=message, explain=long, detail=detail)
    return Response(status, page.encode("utf-8", "replace"), ERROR_PAGE, phrase=phrase or short)


def refuse(status: int, body: str) -> NoReturn:
    """Raise a Reply with this status and message."""
    raise Reply(text(status, body))


def json_object(request: HttpRequest, *, required: bool) -> dict[str, Any]:
    """Return the body as a JSON object, or raise a Reply with status 411 or 400. `{}` counts as no body."""
    if request.body is None and required:
        raise Reply(error_page(411))
    if not request.body:
        if required:
            raise Reply(error_page(400, "the request has no body, but a JSON object is expected"))
        return {}
    try:
        # Given bytes, json.loads also accepts UTF-16 and byte order marks.
        value = _check_storable(json.loads(request.body, parse_constant=_reject_constant))
    except (ValueError, RecursionError) as error:
        logger.error("Bad request from %s: the body is not valid JSON: %s", request.client, error)
        raise Reply(error_page(400, f"the body is not valid JSON: {error}")) from error
    if not isinstance(value, dict):
        raise Reply(error_page(400, "the body is JSON, but not an object"))
    if required and not value:
        raise Reply(error_page(400, "the JSON object is empty"))
    return value


def _check_storable(value: Any) -> Any:
    """Return the value if it can be stored in the DCS and read by all members. Raises ValueError otherwise."""
    values, depth = [value], 0
    while values:  # The walk is breadth first, so that deep nesting needs no recursion.
        containers = [item for item in values if isinstance(item, dict | list)]
        depth += bool(containers)
        if depth > MAX_DEPTH:
            raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")
        for part in (*values, *(key for item in containers if isinstance(item, dict) for key in item)):
            if isinstance(part, str):
                part.encode()  # This raises an error for an unpaired surrogate.
            elif isinstance(part, float) and not math.isfinite(part):
                raise ValueError("a number is too large. Write it as a string")
        values = [child for item in containers for child in (item.values() if isinstance(item, dict) else item)]
    return value


def _reject_constant(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not a JSON value")


# ------------------------------------------------------------------------------------------------ reading


class Head(Struct, frozen=True):
    """The request line and the headers. Names are in lower case, and a repeated header keeps its first value."""

    method: str
    target: str
    headers: Mapping[str, str]
    line: str
    http_1_1: bool
    http_0_9: bool = False
    """If True, the client expects only the body of the response."""
    sloppy: bool = False
    """If True, the end of the request is uncertain, so no other request may follow on the connection."""

    @property
    def chunked(self) -> bool:
        """True if the body is chunked. Raises a Reply for other encodings, and if there is also a Content-Length."""
        encoding = self.headers.get("transfer-encoding")
        if encoding is None:
            return False
        if encoding.strip().lower() != "chunked":
            raise Reply(error_page(501, f"Transfer-Encoding {encoding[:40]!r} is not supported"))
        if "content-length" in self.headers:
            raise Reply(error_page(400, "the request has both Content-Length and Transfer-Encoding"))
        return True

    @property
    def content_length(self) -> int | None:
        """The length of the body, or None. Raises a Reply if it is not a number (400) or too large (413)."""
        value = self.headers.get("content-length")
        if value is None:
            return None
        if not (value.isascii() and value.isdigit()):
            raise Reply(error_page(400, f"Content-Length {value[:40]!r} is not a number"))
        if len(value) > 9 or int(value) > MAX_BODY_BYTES:  # The first test avoids converting a huge number.
            raise Reply(error_page(413, f"the body is larger than {MAX_BODY_BYTES} bytes"))
        return int(value)

    def request(self, body: bytes | None, client: str, certified: bool) -> HttpRequest:
        path, _, query = self.target.partition("?")
        if path.startswith("//"):
            path = "/" + path.lstrip("/")
        values: dict[str, str] = {}
        if query:
            for name, value in parse_qsl(query, errors="replace", max_num_fields=None):
                values.setdefault(name, value)
        return HttpRequest(self.method, path, values, self.headers, body, client, certified)


def head_end(buffer: bytes | bytearray, start: int = 0) -> tuple[int, int] | None:
    """Return the offsets of the end of the head and the start of the body, or None if the head is incomplete.

    A line feed without a carriage return also ends a line.
    """
    match = _EMPTY_LINE.search(buffer, start)
    return match.span() if match else None


def parse_head(raw: bytes) -> Head:
    """Parse a head without its final blank line. Raises a Reply with an error page if it is unusable.

    Hand-written health checks are often not valid HTTP, so this accepts the mistakes that Patroni accepts."""
    lines = raw.decode("latin-1").replace("\r\n", "\n").split("\n")
    line = lines[0]
    words = line.split()
    if len(words) == 2 and words[0] == "GET":
        words.append("HTTP/0.9")  # A request line of HTTP/0.9 has no version.
    if len(words) != 3:
        raise Reply(error_page(400, phrase=f"Bad request syntax ({_printable(line)!r})"))
    method, target, version = words
    match = _VERSION.fullmatch(version)
    if not match:
        raise Reply(error_page(400, phrase=f"Bad request version ({_printable(version)!r})"))
    version_number = int(match[1]), int(match[2])
    if version_number >= (2, 0):
        raise Reply(error_page(505, phrase=f"Invalid HTTP version ({match[1]}.{match[2]})"))
    if len(lines) > MAX_HEADERS + 1:
        raise Reply(error_page(431, f"more than {MAX_HEADERS} headers", phrase="Too many headers"))
    if not target.startswith("/") and "://" in target:  # Reduce an absolute URL to its path.
        target = "/" + target.partition("://")[2].partition("/")[2]
    headers: dict[str, str] = {}
    sloppy = version_number < (1, 0)
    for header in lines[1:]:
        name, colon, value = header.partition(":")
        key, value = name.strip().lower(), value.strip()
        sloppy |= not colon or name != name.strip()  # The header is malformed.
        if key in ("content-length", "transfer-encoding") and method in ("GET", "HEAD", "OPTIONS"):
            sloppy |= value != "0"  # No such request needs its body, and the announced one may never arrive.
        elif colon and headers.setdefault(key, value) != value and key == "content-length":
            raise Reply(error_page(400, "two different Content-Length headers"))
    return Head(method, target, headers, _printable(line), version_number >= (1, 1), version_number < (1, 0), sloppy)


def _printable(value: str) -> str:
    return "".join(c if " " <= c <= "~" else "?" for c in value[:200])


# ------------------------------------------------------------------------------------------------ writing


class Encoder:
    """Turns responses into bytes with the configured `Server` header and extra headers."""

    def __init__(self, server: str, extra: Mapping[str, str]) -> None:
        self._server = server
        self._extra = "".join(f"{name}: {value}\r\n" for name, value in extra.items())

    def encode(self, response: Response, *, keep_alive: bool = False) -> bytes:
        status = response.status
        if response.bare:
            return f"HTTP/1.0 {status} {_PHRASES[status][0]}\r\n\r\n".encode()
        is_error_page = response.content_type is ERROR_PAGE
        phrase = _printable(response.phrase) if response.phrase else _PHRASES.get(status, ("", ""))[0]
        own_headers = "".join(f"{name}: {value}\r\n" for name, value in response.headers)
        length = f"Content-Length: {len(response.body)}\r\n"
        leading_headers = "Connection: close\r\n" if is_error_page else ""
        trailing_headers = length if is_error_page else self._extra
        if keep_alive:
            trailing_headers += f"Connection: keep-alive\r\n{length}"
        date = formatdate(usegmt=True)
        head = (
            f"HTTP/1.0 {status} {phrase}\r\nServer: {self._server}\r\nDate: {date}\r\n{leading_headers}{own_headers}"
            f"Content-Type: {response.content_type}\r\n{trailing_headers}\r\n"
        )
        return head.encode("latin-1", "replace") + response.body
