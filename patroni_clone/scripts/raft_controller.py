"""`patroni_raft_controller`: a raft voter without a PostgreSQL server, to give two servers a majority."""

from __future__ import annotations

import argparse
import logging
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from .. import __version__
from ..config.passwords import resolved
from ..config.sources import ConfigError, Source
from ..dcs import DcsConfigError
from ..domain.timing import Timing
from ..system import console
from ..system.arguments import Parser
from ..system.log import Logs
from ..system.notify import Notifier

logger = logging.getLogger(__name__)

_ENDS = (signal.SIGTERM, signal.SIGINT)
_SIGNALS = (*_ENDS, signal.SIGHUP)
_RETRY_SECONDS = 5


def argument_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line. The reference page is generated from it."""
    parser = Parser(prog="patroni_raft_controller", description=__doc__)
    parser.add_argument("--version", action="version", version=f"%(prog)s {__version__}")
    parser.add_argument("configfile", nargs="?", help="YAML file or directory. PATRONI_* variables override it")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run until SIGTERM or SIGINT. Return 0 then, 1 if the configuration cannot be used, and 2 for wrong usage."""
    return console.run(lambda: _main(arguments))


def _main(arguments: Sequence[str] | None) -> int:
    path = argument_parser().parse_args(arguments).configfile
    # Block the signals before any thread exists. All threads inherit the mask, so only sigwait gets them.
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    logs = Logs()
    notifier = Notifier(os.environ)
    try:
        source = Source(path, os.environ)
        local = _read(source)
        logs.reload(_section(local, "log"))
        logs.start()
        _run(_section(local, "raft"), source, logs, notifier)
    except (ConfigError, DcsConfigError) as error:
        print(error, file=sys.stderr)
        return 1
    finally:
        logs.close()
        logs.detach()
    return 0


def _read(source: Source) -> Mapping[str, Any]:
    """Return the local configuration. Only the DCS's secrets are resolved. Raises ConfigError."""
    return resolved(source.read().merged, leave=("postgresql", "bootstrap", "restapi", "ctl"))[0]


def _section(local: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    section = local.get(name)
    return section if isinstance(section, Mapping) else {}


def _run(section: Mapping[str, Any], source: Source, logs: Logs, notifier: Notifier) -> None:
    if not section.get("self_addr"):
        raise ConfigError(
            "raft.self_addr is not defined, but a voter needs an address. Add it to the raft section as HOST:PORT, "
            "or set PATRONI_RAFT_SELF_ADDR."
        )
    try:
        from ..dcs.raft.node import NoNetworkYet, RaftNode
        from ..dcs.raft.settings import RaftSettings
    except ImportError as error:
        raise DcsConfigError(
            f"The raft library is not installed ({error}). Install it with: pip install 'patroni-clone[raft]'"
        ) from error
    node = RaftNode(RaftSettings.parse(section), Timing(), lambda key, old, new: None)
    while True:
        try:
            node.start()
            break
        except NoNetworkYet as error:
            logger.warning("%s. Trying again", error)
        if signal.sigtimedwait(_ENDS, _RETRY_SECONDS):
            return
    logger.info("Raft voter %s has started", node.settings.self_addr)
    notifier.ready()
    while (number := signal.sigwait(_SIGNALS)) == signal.SIGHUP:
        notifier.reloading()
        try:
            logs.reload(_section(_read(source), "log"))
        except ConfigError as error:
            logger.error("The new configuration is not used: %s", error)
        notifier.ready()
    logger.info("Raft voter %s is exiting on %s", node.settings.self_addr, signal.Signals(number).name)
    notifier.stopping()
    node.close()


if __name__ == "__main__":
    sys.exit(main())
