"""The command `patroni`. Each mode is imported only when it runs, because each takes several megabytes."""

import argparse
import os
import sys
from collections.abc import Sequence

from . import RELEASE, __version__
from .system import console
from .system.arguments import Parser
from .system.container_init import supervise
lazy from .configtool.check import validate
lazy from .configtool.explain import explain
lazy from .configtool.jsonschema import print_schema
lazy from .configtool.running import generate_from
lazy from .configtool.sample import generate
lazy from .daemon.command import run
lazy from .daemon.lean_imports import use_lean_imports
lazy from .system.reload_result import reload_daemon

_MODE_OPTIONS = {
    "validate_config": ("print", "ignore_listen_port", "other_machine", "strict"),
    "generate_config": ("dsn",),
}
"""Maps a mode to the options that are valid only with it."""


class _Version(argparse.Action):
    """Prints both versions. Scripts read Patroni's from standard output, so patroni_clone's goes to standard error."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        print(parser.prog, __version__, flush=True)
        print("patroni_clone", RELEASE, file=sys.stderr)
        parser.exit()


def _pid(text: str) -> int:
    if not (text.isascii() and text.isdigit() and 0 < int(text) < 2**31):
        raise argparse.ArgumentTypeError(f"{text!r} is not a process ID")
    return int(text)


def argument_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line. The reference page is generated from it."""
    parser = Parser(
        prog="patroni",
        description="Run one PostgreSQL server as a member of a high-availability cluster. For example: "
        "patroni /etc/patroni/patroni.yml",
        allow_abbrev=False,
        add_help=False,
    )
    parser.add_argument("-h", "--help", action="help", help="Show this message and exit.")
    parser.add_argument(
        "--version", action=_Version, nargs=0, help="Show the Patroni version and the release, and exit."
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--validate-config", action="store_true", help="Check the configuration, and exit.")
    mode.add_argument(
        "--explain-config", action="store_true", help="Show each setting, its source, and the values that it overrides."
    )
    mode.add_argument(
        "--generate-sample-config", action="store_true", help="Write a sample configuration to CONFIGFILE."
    )
    mode.add_argument(
        "--generate-config",
        action="store_true",
        help="Write a configuration for a running PostgreSQL server to CONFIGFILE.",
    )
    mode.add_argument("--print-config-schema", action="store_true", help="Print the JSON Schema of the configuration.")
    mode.add_argument(
        "--reload",
        type=_pid,
        metavar="PID",
        help="Make a running daemon reload its configuration, and fail if it cannot.",
    )
    parser.add_argument("--successor", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--dsn", help="With --generate-config, connect as a superuser with this connection string.")
    group = parser.add_argument_group("options for --validate-config")
    group.add_argument(
        "--ignore-listen-port", "-i", action="store_true", help="Do not report ports that are already in use."
    )
    group.add_argument(
        "--other-machine",
        action="store_true",
        help="Validate a file meant for another machine, without checking this machine.",
    )
    group.add_argument("--strict", action="store_true", help="Treat warnings as errors.")
    group.add_argument("--for-setup", action="store_true", help=argparse.SUPPRESS)
    group.add_argument(
        "--print", "-p", action="store_true", help="If the configuration is valid, print it without its secrets."
    )
    parser.add_argument(
        "configfile",
        nargs="?",
        help="Read this YAML file or directory. Without it, only the PATRONI_* variables are read.",
    )
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return the exit code. A usage error exits with 2."""
    return console.run(lambda: _run(arguments))


def _run(arguments: Sequence[str] | None) -> int:
    parser = argument_parser()
    given = parser.parse_args(arguments)
    for mode, options in _MODE_OPTIONS.items():
        for option in options:
            if getattr(given, option) and not getattr(given, mode):
                parser.error(f"--{option.replace('_', '-')} needs --{mode.replace('_', '-')}")
    try:
        tool = _run_tool(given)
    except UnicodeError as error:
        parser.error(console.encoding_problem(error))
    if tool is not None:
        return tool
    return _run_daemon(given.configfile, given.successor)


def _run_daemon(config_file: str | None, link: int | None) -> int:
    if os.getpid() == 1:
        return supervise([sys.executable, "-m", "patroni_clone", *sys.argv[1:]])
    use_lean_imports()  # It precedes the first use of `run`, which imports the daemon.
    return run(config_file, link)


def _run_tool(given: argparse.Namespace) -> int | None:
    """Run the mode that the options select, and return its exit code. Return None if the daemon should run."""
    if given.validate_config:
        return validate(
            given.configfile,
            os.environ,
            ignore_listen_port=given.ignore_listen_port,
            other_machine=given.other_machine,
            strict=given.strict,
            show=given.print,
            for_setup=given.for_setup,
        )
    if given.explain_config:
        return explain(given.configfile, os.environ)
    if given.generate_sample_config:
        return generate(given.configfile, os.environ)
    if given.generate_config:
        return generate_from(given.dsn, given.configfile, os.environ)
    if given.print_config_schema:
        return print_schema()
    if given.reload:
        return reload_daemon(given.reload)
    return None


if __name__ == "__main__":
    sys.exit(main())
