"""HTTP as values: parsing a request head, building and encoding responses. No sockets here.

Framing is HTTP/1.0 with the end of the connection as the end of the body, as load balancers and exporters know it.
A client that asks with `Connection: keep-alive` gets a `Content-Length` and may send its next request.
"""

from __future__ import annotations

import html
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
"""An answer may repeat what a request or another member said, and a browser must not run that as a part of the page.
Clients know short texts as text/html."""
_PHRASES: Mapping[int, tuple[str, str]] = {int(status): (status.phrase, status.description) for status in HTTPStatus}
_ERROR_PAGE = """<!DOCTYPE html>
<html lang="en">
<head><meta charset="utf-8"><title>Error response</title></head>
<body>
<h1>Error response</h1>
<p>Error code: {code}</p>
<p>Message: {message}.</p>
<p>Error code explanation: {code} - {explain}.</p>
</body>
</html>
"""
_EMPTY_LINE = re.compile(rb"\r?\n\r?\n")
_VERSION = re.compile(r"HTTP/(\d{1,10})\.(\d{1,10})")


class HttpRequest(Struct, frozen=True):
    """A complete request."""

    method: str
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    """First value of each key; blank values are left out."""
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    """None: the request has no Content-Length."""
    client: str = ""
    """IP address; IPv4 in its own notation also on a dual-stack socket."""
    certified: bool = False
    """The client presented a certificate, which the TLS layer validated."""
    line: str = ""

    @property
    def segment(self) -> str:
        """First segment of the path, '' for `/`."""
        return self.path[1:].partition("/")[0]

    @property
    def keep_alive(self) -> bool:
        """Only on request: clients of this API expect the end of the connection as the end of the body, also with
        HTTP/1.1."""
        return "keep-alive" in self.headers.get("connection", "").lower()


class Response(Struct, frozen=True):
    """An answer. An error page carries no configured headers and ends the connection."""

    status: int
    body: bytes = b""
    content_type: str = TEXT
    headers: tuple[tuple[str, str], ...] = ()
    bare: bool = False
    """Only the status line is sent."""
    phrase: str | None = None
    """Replaces the standard phrase of the status in an error page."""


class Reply(Exception):
    """Raised to end the handling of a request with a response."""

    def __init__(self, response: Response) -> None:
        super().__init__(response.status)
        self.response = response


def text(status: int, body: str, *headers: tuple[str, str]) -> Response:
    return Response(status, body.encode("utf-8", "replace"), TEXT, (*headers, *(HARMLESS if "<" in body else ())))


def json_response(status: int, value: object) -> Response:
    return Response(status, json.dumps(value).encode(), JSON)


BARE: Mapping[int, Response] = {status: Response(status, bare=True) for status in (200, 503)}


def error_page(status: int, explain: str | None = None, phrase: str | None = None) -> Response:
    """A small HTML page, which says what that of Python's http.server says. `explain`: one sentence for the reader."""
    short, long = _PHRASES.get(status, ("???", "???"))
    message, explanation = html.escape(phrase or short, quote=False), html.escape(explain or long, quote=False)
    page = _ERROR_PAGE.format(code=status, message=message, explain=explanation)
    return Response(status, page.encode("utf-8", "replace"), ERROR_PAGE, phrase=phrase or short)


def refuse(status: int, body: str) -> NoReturn:
    """End the handling with a text."""
    raise Reply(text(status, body))


def json_object(request: HttpRequest, *, required: bool) -> dict[str, Any]:
    """The body as a JSON object; ends the handling with 411 or 400 when it is none. `{}` counts as no body."""
    if request.body is None and required:
        raise Reply(error_page(411))
    if not request.body:
        if required:
            raise Reply(error_page(400, "the request has no body, a JSON object is expected"))
        return {}
    try:
        value = _checked(json.loads(request.body, parse_constant=_no_json))  # bytes: UTF-16 and byte-order marks, too
    except (ValueError, RecursionError) as error:
        logger.error("Bad request from %s: the body is not valid JSON: %s", request.client, error)
        raise Reply(error_page(400, f"the body is not valid JSON: {error}")) from error
    if not isinstance(value, dict):
        raise Reply(error_page(400, "the body is JSON, but not an object"))
    if required and not value:
        raise Reply(error_page(400, "the JSON object is empty"))
    return value


def _checked(value: Any) -> Any:
    """The value, if it can be stored and read by all. Raises ValueError."""
    level, depth = [value], 0
    while level:
        containers = [item for item in level if isinstance(item, dict | list)]
        depth += bool(containers)
        if depth > MAX_DEPTH:
            raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")
        for part in (*level, *(key for item in containers if isinstance(item, dict) for key in item)):
            if isinstance(part, str):
                part.encode()  # half of a surrogate pair is not a character
            elif isinstance(part, float) and not math.isfinite(part):
                raise ValueError("a number is too large. Write it as a string")
        level = [child for item in containers for child in (item.values() if isinstance(item, dict) else item)]
    return value


def _no_json(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not a JSON value")


# ------------------------------------------------------------------------------------------------ reading


class Head(Struct, frozen=True):
    """Request line and headers; names in lower case, a repeated header keeps its first value."""

    method: str
    target: str
    headers: Mapping[str, str]
    line: str
    http_1_1: bool

    @property
    def chunked(self) -> bool:
        """The body comes in chunks. Ends the handling for other encodings, and if there is a length, too."""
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
        """Ends the handling when it is no number (400) or beyond the limit (413)."""
        value = self.headers.get("content-length")
        if value is None:
            return None
        if not (value.isascii() and value.isdigit()):
            raise Reply(error_page(400, f"Content-Length {value[:40]!r} is not a number"))
        if len(value) > 9 or int(value) > MAX_BODY_BYTES:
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
        return HttpRequest(self.method, path, values, self.headers, body, client, certified, self.line)


def head_end(buffer: bytes | bytearray, start: int = 0) -> tuple[int, int] | None:
    """Where the head ends and where the body begins; None while the head is incomplete. Bare line feeds count."""
    match = _EMPTY_LINE.search(buffer, start)
    return match.span() if match else None


def parse_head(raw: bytes) -> Head:
    """The head without its blank line. Ends the handling with an error page when it is no HTTP/1.x request."""
    lines = raw.decode("latin-1").replace("\r\n", "\n").split("\n")
    line = lines[0]
    words = line.split()
    if len(words) != 3:
        raise Reply(error_page(400, phrase=f"Bad request syntax ({_printable(line)!r})"))
    method, target, version = words
    match = _VERSION.fullmatch(version)
    if not match:
        raise Reply(error_page(400, phrase=f"Bad request version ({_printable(version)!r})"))
    number = int(match[1]), int(match[2])
    if number >= (2, 0):
        raise Reply(error_page(505, phrase=f"Invalid HTTP version ({match[1]}.{match[2]})"))
    if len(lines) > MAX_HEADERS + 1:
        raise Reply(error_page(431, f"more than {MAX_HEADERS} headers", phrase="Too many headers"))
    if not target.startswith("/") and "://" in target:
        target = "/" + target.partition("://")[2].partition("/")[2]
    headers: dict[str, str] = {}
    for header in lines[1:]:
        name, colon, value = header.partition(":")
        if not colon or not name or name != name.strip():
            raise Reply(error_page(400, "a header line is not NAME: VALUE"))
        key, value = name.lower(), value.strip()
        if headers.setdefault(key, value) != value and key == "content-length":
            raise Reply(error_page(400, "two different Content-Length headers"))
    return Head(method, target, headers, _printable(line), number >= (1, 1))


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
        page = response.content_type is ERROR_PAGE
        phrase = _printable(response.phrase) if response.phrase else _PHRASES.get(status, ("", ""))[0]
        special = "".join(f"{name}: {value}\r\n" for name, value in response.headers)
        length = f"Content-Length: {len(response.body)}\r\n"
        before = "Connection: close\r\n" if page else ""
        after = length if page else self._extra
        if keep_alive:
            after += f"Connection: keep-alive\r\n{length}"
        date = formatdate(usegmt=True)
        head = (
            f"HTTP/1.0 {status} {phrase}\r\nServer: {self._server}\r\nDate: {date}\r\n{before}{special}"
            f"Content-Type: {response.content_type}\r\n{after}\r\n"
        )
        return head.encode("latin-1", "replace") + response.body
