"""Translate the names in `log.loggers`, which may be those of Patroni or of an earlier release."""

from __future__ import annotations

from .._compat.modules import MODULES

_PACKAGE = "patroni_clone"
_DIFFERENT = {
    "__main__": ("daemon", "startup_guard"),
    "api": ("api", "rest"),
    "ha": ("ha", "loop"),
    "request": ("system.peers",),
    "dcs.etcd": ("dcs.etcd", "dcs.etcd_common"),
    "postmaster": ("postgresql.server.postmaster",),
    "postgresql": ("postgresql", "features.upgrade.postgresql"),
    "postgresql.callback_executor": ("postgresql.server.callbacks",),
    "postgresql.cancellable": ("postgresql.server.commands",),
    "postgresql.bootstrap": ("postgresql.copies.bootstrap", "postgresql.copies.replica"),
    "postgresql.config": ("postgresql.configuration",),
    "postgresql.validator": ("postgresql.configuration.guc",),
    "watchdog.base": ("watchdog",),
    "watchdog.linux": ("watchdog",),
}
"""Patroni's loggers whose messages come from modules with other names here."""


def logger_names(name: str) -> tuple[str, ...]:
    """Return the loggers to which the level that is configured for `name` applies."""
    package, _, module = name.partition(".")
    if package != "patroni":
        return (MODULES.get(name, name),)
    names = (f"{_PACKAGE}.{each}".rstrip(".") for each in _DIFFERENT.get(module, (module,)))
    return tuple(MODULES.get(each, each) for each in names)
