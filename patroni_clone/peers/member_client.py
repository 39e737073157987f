"""The client with which a daemon sends its password to the other members.

Patroni's daemon accepts any certificate, so elections and failsafe mode must work in a cluster whose certificates do
not verify. If a CA is configured, this client still keeps the password from a server that is evidently not a member:

* A server whose certificate is from the CA gets the password, whatever the certificate's name and expiry.
* Once an address has shown such a certificate, no other server at that address gets the password.
* At any other address, a server gets the password only if it reports the name of this cluster.

A server that gets no password still gets the request.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from ..domain.member_status import MemberStatus
from ..domain.timing import Deadline
from ..domain.values import is_true, mapping_at
from ..log.log_once import LogOnce
from ..system.files import file_version
from ..system.threads import try_start_thread
from .httpclient import ApiClient, ApiUnreachable, Response, among_members, endpoint_url, password_header

logger = logging.getLogger(__name__)

_CHECK_SECONDS = 10.0
_from_ca: dict[tuple[object, ...], bool] = {}
"""Whether the member at an address has a certificate from one version of the CA file. All clients share this."""
_warnings = LogOnce(logger)


class MemberClient:
    """Like `ApiClient`, for the requests on which failovers and switchovers depend. Thread-safe.

    `_trusting` normally accepts any certificate, `_verifying` connects only to a server whose certificate is from the
    CA, and `_anonymous` never sends the password. `_from_ca` has no entry for an address until its first check."""

    def __init__(self, config: Mapping[str, Any], *, connections: int = 2) -> None:
        ctl, relaxed = mapping_at(config, "ctl"), among_members(config)
        self._scope = str(config.get("scope") or "")
        self._cafile = ctl.get("cacert") or mapping_at(config, "restapi").get("cafile")
        # With `ctl.verify_members` (then `relaxed is config`) or a client certificate, `_trusting` verifies the CA
        # itself. With `ctl.insecure`, the operator has turned verification off.
        already_decided = relaxed is config or ctl.get("certfile") or is_true(ctl.get("insecure"))
        self._protects_password = bool(self._cafile and password_header(config) and not already_decided)
        self._next_check = Deadline(0)
        self._trusting = ApiClient(relaxed, connections=connections)
        self._verifying = ApiClient(relaxed, connections=connections, issuer_only=True)
        self._anonymous = ApiClient(relaxed, connections=connections, authenticated=False)

    def close(self) -> None:
        for client in (self._trusting, self._verifying, self._anonymous):
            client.close()

    def check_certificates(self, urls: Iterable[str]) -> None:
        """Check each member's certificate in the background, before another server can get the member's address."""

        def check(url: str) -> None:
            if self._key(url) not in _from_ca:
                with suppress(ApiUnreachable):
                    self.request("GET", endpoint_url(url, "liveness"))

        if self._next_check.passed:
            self._next_check = Deadline(_CHECK_SECONDS)
            for url in filter(self._is_guarded, urls):
                try_start_thread("certificate", check, url)

    def request(
        self,
        method: str,
        url: str,
        body: object = None,
        timeout: float = 10.0,
        headers: Mapping[str, str] | None = None,
        **options: Any,
    ) -> Response:
        """See `ApiClient.request`."""
        deadline = Deadline(timeout)

        def send(client: ApiClient) -> Response:
            return client.request(method, url, body, max(deadline.remaining(), 0.001), headers, **options)

        # There is nothing to protect, or the address is known to be a member with a certificate from elsewhere.
        if not self._is_guarded(url) or _from_ca.get(key := self._key(url)) is False:
            return send(self._trusting)
        try:
            response = send(self._verifying)
        except ApiUnreachable as error:
            if not _is_unverified(error):
                raise
        else:
            _from_ca[key] = True
            return response
        # The certificate is not from the CA. Only an address that has never shown a better one may still be a member.
        if key not in _from_ca and self._reports_scope(url, deadline):
            _from_ca[key] = False
            self._warn(url, "It reports that it is a member, so it gets", "Give it a certificate from that CA")
            return send(self._trusting)
        self._warn(url, "It does not get", "If it is a member, add its CA to that file, because failsafe mode needs it")
        return send(self._anonymous)

    def _is_guarded(self, url: str) -> bool:
        return self._protects_password and url.lower().startswith("https://")

    def _key(self, url: str) -> tuple[object, ...]:
        return endpoint_url(url, ""), self._cafile, file_version(self._cafile)

    def _reports_scope(self, url: str, deadline: Deadline) -> bool:
        answer = self._anonymous.request("GET", endpoint_url(url, "health"), timeout=max(deadline.remaining(), 0.001))
        status = MemberStatus(answer.json())
        return (status.recognized or status.waiting) and self._scope in ("", status.scope)

    def _warn(self, url: str, verdict: str, remedy: str) -> None:
        address = urlsplit(url).netloc
        message = "The certificate of %s is not from the CA in %s. %s the password of the REST API. %s"
        _warnings.log(logging.WARNING, message, address, self._cafile, verdict, remedy, topic=address)


def _is_unverified(error: ApiUnreachable) -> bool:
    """Return True if the server's certificate was rejected, in which case nothing has been sent."""
    return any(isinstance(each, ssl.SSLCertVerificationError) for each in getattr(error.__cause__, "args", ()))
