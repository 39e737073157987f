"""Translate Patroni's logger names in `log.loggers` to the loggers of this package."""

from collections.abc import Mapping
from typing import Any

_PACKAGE = "patroni_clone"
_DAEMON = (
    "patroni_clone.daemon.main",
    "patroni_clone.daemon.own_remarks",
    "patroni_clone.features.upgrade.versions",
    "patroni_clone.system.prerequisites",
)

PATRONI_LOGGERS = {
    "patroni.__main__": (*_DAEMON, "patroni_clone.daemon.startup_guard"),
    "patroni.api": ("patroni_clone.api", "patroni_clone.rest", "patroni_clone.system.worker_pool"),
    "patroni.daemon": _DAEMON,
    "patroni.dcs.etcd": ("patroni_clone.dcs.etcd", "patroni_clone.dcs.etcd_common"),
    "patroni.ha": (
        "patroni_clone.ha",
        "patroni_clone.loop",
        "patroni_clone.reports.recording.event_reader",
        "patroni_clone.reports.recording.recorder",
    ),
    "patroni.log": ("patroni_clone.log.writer",),
    "patroni.postgresql": ("patroni_clone.postgresql", "patroni_clone.features.upgrade.postgresql"),
    "patroni.postgresql.bootstrap": (
        "patroni_clone.postgresql.copies.bootstrap",
        "patroni_clone.postgresql.copies.clone",
    ),
    "patroni.postgresql.callback_executor": ("patroni_clone.postgresql.server.callbacks",),
    "patroni.postgresql.cancellable": ("patroni_clone.postgresql.server.child_programs",),
    "patroni.postgresql.config": ("patroni_clone.postgresql.configuration",),
    "patroni.postgresql.connection": ("patroni_clone.postgresql.server.connection",),
    "patroni.postgresql.postmaster": ("patroni_clone.postgresql.server.postmaster",),
    "patroni.postgresql.rewind": (
        "patroni_clone.postgresql.copies.rewind",
        "patroni_clone.postgresql.copies.positions",
    ),
    "patroni.postgresql.validator": ("patroni_clone.postgresql.configuration.guc",),
    "patroni.postmaster": ("patroni_clone.postgresql.server.postmaster",),
    "patroni.request": ("patroni_clone.peers.requests",),
    "patroni.tags": ("patroni_clone.domain.tags",),
    "patroni.watchdog.base": ("patroni_clone.watchdog",),
    "patroni.watchdog.linux": ("patroni_clone.watchdog",),
}
"""Patroni's loggers whose messages come from other modules or packages here. Any other one has the same path."""


def levels_by_logger(configured: Mapping[Any, object]) -> dict[str, object]:
    """Return the level of each logger that `log.loggers` refers to.

    If several names refer to one logger, this package's names override Patroni's, and then the most specific applies.
    """
    levels = {str(name): level for name, level in configured.items()}
    ordered = sorted(levels, key=lambda name: (name.startswith(_PACKAGE), name.count(".")))
    return {logger: levels[name] for name in ordered for logger in logger_names(name)}


def logger_names(name: str) -> tuple[str, ...]:
    """Return the loggers to which the level that is configured for `name` applies."""
    package, dot, module = name.partition(".")
    if package != "patroni":
        return (name,)
    return PATRONI_LOGGERS.get(name, (_PACKAGE + dot + module,))
