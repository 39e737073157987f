"""Writes the reference pages of the docs from what the program itself consists of: the table of configuration keys, the
table of REST endpoints, and the commands.

    python scripts/reference.py            writes docs/reference/
    python scripts/reference.py --check    exit code 1 and the names of the pages that are not as they should be
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path

import click

from patroni_clone import __main__ as daemon
from patroni_clone import ctl, replay
from patroni_clone.config import schema
from patroni_clone.features.backup import rest as backup_rest
from patroni_clone.features.backup.restore import rest as restore_rest
from patroni_clone.features.backup.verify import attachments as verify_rest
from patroni_clone.features.poolers import rest as poolers_rest
from patroni_clone.features.upgrade import rest as upgrade_rest
from patroni_clone.rest import schemas
from patroni_clone.rest.endpoint import (
    ACCESS,
    EVENTS,
    FORWARD,
    INSPECTION,
    OPERATION,
    OVERVIEW,
    STATUS,
    STORE,
    Endpoint,
)
from patroni_clone.rest.routes import endpoints
from patroni_clone.scripts import barman, raft_controller, wale_restore
from patroni_clone.simulate import __main__ as simulate

ENDPOINTS = endpoints(
    (
        *upgrade_rest.ENDPOINTS,
        *poolers_rest.ENDPOINTS,
        *backup_rest.ENDPOINTS,
        *restore_rest.ENDPOINTS,
        *verify_rest.ENDPOINTS,
    )
)

DIRECTORY = Path(__file__).resolve().parent.parent / "docs" / "reference"
NOTE = "<!-- Made by scripts/reference. Do not edit: change the program instead. -->"


def cell(text: object) -> str:
    return str(text).replace("\n", " ").replace("|", "\\|").strip()


def code(text: object) -> str:
    return f"`{cell(text)}`" if str(text) else ""


def sentence(text: str) -> str:
    """Add a full stop, and capitalize the first word unless it is a name such as `initdb` or `https`."""
    is_name = re.match(r"(initdb|https?|strftime|kubeconfig|pg_\w+)\b|\w+:", text)
    return f"{text if is_name else text[0].upper() + text[1:]}."


def table(*rows: Iterable[object]) -> Iterator[str]:
    """The first row is the head."""
    head, *others = [list(row) for row in rows]
    yield f"| {' | '.join(map(str, head))} |"
    yield "|" + "---|" * len(head)
    for row in others:
        yield f"| {' | '.join(map(str, row))} |"
    yield ""


# ------------------------------------------------------------------------------------------------ configuration

LAYERS = {"local": "local", "dynamic": "dynamic", "both": "local or dynamic"}


def configuration() -> Iterator[str]:
    yield from ("# Configuration", "", NOTE, "")
    yield "The column *layer* shows where a key is set. `local` keys are set in a member's YAML file (or directory of"
    yield "files) or environment. `dynamic` keys are shared by all members, stored in the DCS, and changed with"
    yield "`patronictl edit-config`. The column *takes effect* shows when a changed value is applied. In a key, `*`"
    yield "is a name of your choice."
    yield ""
    sections = list(dict.fromkeys(map(section_of, schema.documented())))
    together = sorted(schema.documented(), key=lambda entry: sections.index(section_of(entry)))
    for section, entries in groupby(together, key=section_of):
        yield from (f"## {section}", "")
        rows = [("key", "type", "default", "layer", "takes effect", "meaning")]
        for entry in entries:
            kind = ", ".join(filter(None, (type_name(entry), entry.unit, entry.range)))
            remarks = [
                "**Required.**" if entry.required else "",
                "The value is secret and never shown." if entry.secret else "",
                "This old name is still accepted." if entry.old else "",
            ]
            meaning = " ".join(filter(None, (sentence(entry.description), *remarks)))
            row = (code(entry.path), cell(kind), code(entry.default), LAYERS[entry.layer], entry.reload, cell(meaning))
            rows.append(row)
        yield from table(*rows)


def type_name(entry: schema.Entry) -> str:
    return "string" if entry.type == "text" else entry.type


def section_of(entry: schema.Entry) -> str:
    """Its heading; keys that stand alone share one."""
    section, _, below = entry.path.partition(".")
    return section if below or any(e.path.startswith(f"{section}.") for e in schema.documented()) else "Top level"


def environment() -> Iterator[str]:
    yield from ("# Environment variables", "", NOTE, "")
    yield "Environment variables belong to the local layer and override the file. Write lists and mappings in YAML."
    yield "A variable with an invalid value is rejected, and the message names it."
    yield ""
    rows = [(code(e.environment), code(e.path), cell(type_name(e))) for e in schema.documented() if e.environment]
    yield from table(("variable", "key", "type"), *sorted(rows))


# ------------------------------------------------------------------------------------------------ REST

LANES = {
    ACCESS: "responds from the daemon's memory",
    None: "responds from the daemon's memory",
    INSPECTION: "queries the local server and the DCS servers",
    OVERVIEW: "queries the other members",
    EVENTS: "reads the decision log",
    STATUS: "may query the local server",
    STORE: "reads the DCS",
    OPERATION: "waits for the HA loop",
    FORWARD: "waits for other servers",
}


def rest() -> Iterator[str]:
    yield from ("# REST API", "", NOTE, "")
    yield "Each member serves this API at `restapi.listen`, usually on port 8008. `GET /openapi.json` describes it for"
    yield "programs. Only the first segment of a path selects the endpoint. Health checks also answer `HEAD` and"
    yield "`OPTIONS`, without a body. A *guarded* endpoint applies the access checks that are configured: the"
    yield "credentials in `restapi.authentication`, a client certificate, and the addresses in `restapi.allowlist`."
    yield "If an endpoint *can be forwarded*, `?member=NAME` passes the request on to that member."
    yield ""
    for _, same in groupby(ENDPOINTS, key=lambda e: (e.method, e.handler, e.summary)):
        yield from described(list(same))


def described(same: list[Endpoint]) -> Iterator[str]:
    endpoint, paths = same[0], ", ".join(e.path for e in same)
    yield from (f"## {endpoint.method} {paths}", "", f"{endpoint.summary}.".replace("?.", "?"), "")
    remarks = [f"This endpoint {LANES[endpoint.lane]}."]
    remarks += ["It is *guarded*."] if endpoint.guarded else []
    remarks += ["It *can be forwarded*."] if endpoint.forwarded else []
    yield from (" ".join(remarks), "")
    if endpoint.query:
        names = ((code(name), cell(schemas.PARAMETERS[name][1])) for name in endpoint.query)
        yield from table(("parameter", "meaning"), *names)
    if endpoint.body is not None:
        properties = endpoint.body.schema.get("properties", {})
        if properties:
            fields = ((code(name), kind_of(s), cell(s.get("description", ""))) for name, s in properties.items())
            yield from table(("field of the body", "type", "meaning"), *fields)
    answers = ((str(status), cell(answer.meaning)) for status, answer in sorted(endpoint.answers.items()))
    yield from table(("status", "meaning"), *answers)
    headers = {name: meaning for answer in endpoint.answers.values() for name, meaning in answer.headers.items()}
    if headers:
        yield from table(("response header", "meaning"), *((code(n), cell(m)) for n, m in headers.items()))


def kind_of(part: object) -> str:
    if isinstance(part, dict) and "enum" in part and "type" not in part:
        return " or ".join(map(code, part["enum"]))
    kind = part.get("type", "any") if isinstance(part, dict) else ""
    return cell(" or ".join(kind) if isinstance(kind, list) else kind)


# ------------------------------------------------------------------------------------------------ commands


def commands() -> Iterator[str]:
    yield from ("# Commands", "", NOTE, "")
    yield from ("## patroni", "", *parsed(daemon.argument_parser()))
    yield from ("## patroni_raft_controller", "", *parsed(raft_controller.argument_parser()))
    yield from ("## patroni_barman", "", *parsed(barman.argument_parser()))
    yield from ("## patroni_wale_restore", "", *parsed(wale_restore.argument_parser()))
    yield from ("## python -m patroni_clone.simulate", "", *parsed(simulate.argument_parser()))
    yield from ("## python -m patroni_clone.replay", "", *parsed(replay.argument_parser()))
    yield from ("## patronictl", "", "Inspect and control a PostgreSQL cluster.", "", *parameters(ctl.ctl))
    yield from subcommands("patronictl", ctl.ctl)


def subcommands(prefix: str, group: click.Group) -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if command is not None and not command.hidden:
            yield from (f"### {prefix} {name}", "", " ".join((command.help or "").split()), "", *parameters(command))
            if isinstance(command, click.Group):
                yield from subcommands(f"{prefix} {name}", command)


def parsed(parser: argparse.ArgumentParser) -> Iterator[str]:
    yield from (cell(parser.description or ""), "")
    rows = [("argument", "meaning")]
    below: list[argparse.ArgumentParser] = []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            below += action.choices.values()
        if action.help == argparse.SUPPRESS:
            continue
        names = ", ".join(action.option_strings) or str(action.metavar or action.dest).upper()
        value = "" if action.nargs == 0 or not action.option_strings else f" {action.metavar or action.dest.upper()}"
        rows.append((code(names + value), cell((action.help or "") % {**vars(action), "prog": parser.prog})))
    yield from table(*rows)
    for subcommand in below:
        yield from (f"### {subcommand.prog}", "", *parsed(subcommand))


def parameters(command: click.Command) -> Iterator[str]:
    rows = [("argument", "meaning")]
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            if parameter.hidden:
                continue
            flag = parameter.is_flag or parameter.count
            value = "" if flag else f" {parameter.metavar or choices(parameter) or parameter.type.name.upper()}"
            names = ", ".join((*parameter.opts, *parameter.secondary_opts))
            rows.append((code(names + value), cell(parameter.help or "")))
        else:
            name = str(parameter.metavar or parameter.name).upper()
            rows.append((code(name if parameter.required else f"[{name}]"), ""))
    if len(rows) > 1:
        yield from table(*rows)


def choices(option: click.Option) -> str:
    return f"[{'|'.join(map(str, option.type.choices))}]" if isinstance(option.type, click.Choice) else ""


PAGES = {"configuration": configuration, "environment": environment, "rest": rest, "commands": commands}


def main() -> int:
    stale = []
    for name, page in PAGES.items():
        content = "\n".join(page()).rstrip("\n") + "\n"
        path = DIRECTORY / f"{name}.md"
        if path.exists() and path.read_text(encoding="utf-8") == content:
            continue
        stale.append(str(path.relative_to(DIRECTORY.parent.parent)))
        if "--check" not in sys.argv[1:]:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content, encoding="utf-8")
    if stale:
        print(f"{'stale, run scripts/reference' if '--check' in sys.argv[1:] else 'written'}: {', '.join(stale)}")
    return 1 if stale and "--check" in sys.argv[1:] else 0


if __name__ == "__main__":
    sys.exit(main())
