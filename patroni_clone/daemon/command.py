"""What the command `patroni` does around the daemon: it loads the configuration, starts the log, and reports errors."""

import os

from ..config import Config, ConfigError
from ..config.environment import drop_libpq, for_scripts
from ..dcs import DcsConfigError
from ..log.journal import print_fatal
from ..log.writer import Logs
from ..rest.settings import RestConfigError
from ..system.notify import Notifier
from ..system.prerequisites import Fatal, share_malloc_arena
from .main import EXIT_FAILURE, EXIT_LOG_LOST, Daemon, logger
from .succession.predecessor import Launch
from .succession.successor import Successor

ROOT_REFUSED = (
    "PostgreSQL refuses to run as root. Start the daemon as the OS user that owns the data directory, usually "
    "postgres. Set User=postgres in the systemd unit, or run: runuser -u postgres -- patroni CONFIGFILE"
)


def run(path: str | None, link: int | None = None) -> int:
    """Run the daemon until it is told to stop, and return the exit code. `link` leads to the daemon to be replaced."""
    successor, launch = None if link is None else Successor(link), Launch.of_this_process()
    share_malloc_arena()
    logs = Logs()
    scripts = for_scripts(os.environ)
    try:
        config = Config.load(path, os.environ)
    except ConfigError as error:
        print_fatal(error)
        if successor:
            successor.report_failure(error)
        return EXIT_FAILURE
    if os.geteuid() == 0:  # check this first, because files owned by root would later block the right OS user
        print_fatal(ROOT_REFUSED)
        return EXIT_FAILURE
    notifier = Notifier(os.environ)
    logs.reload(config.effective["log"])
    logs.start()
    drop_libpq(os.environ)
    try:
        code = Daemon(config, logs, notifier, scripts, launch).run(successor)
    except (Fatal, ConfigError, DcsConfigError, RestConfigError) as error:
        logger.critical("%s", error)
        if logs.in_file:
            print_fatal(error)
        if successor:
            successor.report_failure(error)
        code = EXIT_FAILURE
    except Exception:
        logger.exception("Unexpected exception at start or shutdown, please report it as a BUG")
        code = EXIT_FAILURE
    if not logs.close():
        os._exit(code or EXIT_LOG_LOST)  # the writer is stuck, and a normal exit would wait for it
    return code
