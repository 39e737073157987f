"""The command line of every server that runs only for a check, a restore or a conversion."""

from __future__ import annotations

from collections.abc import Mapping

REPORTING: Mapping[str, str] = {
    "logging_collector": "off",
    "log_destination": "stderr",
    "log_line_prefix": "",
    "log_min_messages": "warning",
    "log_error_verbosity": "default",
    "lc_messages": "C",
}
"""With these, the server writes its errors to standard error, in English, and leaves the member's log alone."""


def scratch_options(parameters: Mapping[str, str] | None = None) -> list[str]:
    """Return the postmaster's options for a scratch server with these parameters.

    Options take precedence over all files, including the distribution's sample and the settings of ALTER SYSTEM."""
    return [word for name, value in {**REPORTING, **(parameters or {})}.items() for word in ("-c", f"{name}={value}")]
