"""Chooses the default of `ctl.verify_members`.

It is true only for a file that Patroni's daemon cannot have used: one from `patronictl setup` or the Helm chart, or
one that only patronictl reads.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ..domain.values import lookup, mapping_at

_CHART_PASSWORD = "/etc/patroni-passwords/restapi"


def with_verification_default(local: Mapping[str, Any], written: Mapping[str, Any]) -> dict[str, Any]:
    """Return `local` with the default. `written` is the same configuration before its password files were read.

    An old file from `patronictl setup` has no `founding_members`, so the location of its password identifies it.
    """
    ctl, password_file = mapping_at(local, "ctl"), lookup(written, "restapi.authentication.password_file")
    setup_password = str(Path(str(ctl.get("cacert"))).parent.parent / "secrets" / "restapi")
    generated = password_file in (setup_password, _CHART_PASSWORD) or lookup(written, "bootstrap.founding_members")
    only_for_patronictl = ctl.get("cacert") and not local.get("restapi")
    if ctl.get("verify_members") is None and (generated or only_for_patronictl):
        return {**local, "ctl": {**ctl, "verify_members": True}}
    return dict(local)
