"""Updates this machine in a transient systemd unit, which outlives the operator's connection and a replaced package.

The configuration directory keeps the `Note`, and an empty file once the operator's command has succeeded. That command
is run from a file, which keeps it out of the process list.
"""

import shlex
import subprocess
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ..changes import Changes, read_text, write_now
from ..host import service
from ..plan import DAEMON, SetupError
from ..record import Record
from .messages import Begin, MachineState, Note, Phase

UNIT = "patroni-update.service"
_DIRECTORY = Path("/run/patroni-update")  # A reboot removes it.
_JOB, _COMMAND, _REBOOTING = _DIRECTORY / "job", _DIRECTORY / "command", _DIRECTORY / "rebooting"
_OUTPUT_LINES = 15
_ASKS_FOR_REBOOT = (
    "[ -e /run/reboot-required ]"
    " || grep -qs ^MODE=reboot /run/systemd/shutdown/scheduled"  # It could come while the next machine is down.
    " || { dnf needs-restarting --help >/dev/null 2>&1 && ! dnf needs-restarting -r; }"
)
_PROPERTIES = (
    "User=root",  # This sets HOME.
    "KillMode=mixed",  # A shutdown signals only the job's shell, so the operator's command has time to end.
    "EnvironmentFile=-/etc/environment",
    "Environment=DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1",  # needrestart would restart this unit.
)


def _note_file(record: Record) -> Path:
    return Path(record.layout.config_dir, "update.json")


def _success_file(record: Record) -> Path:
    return Path(record.layout.config_dir, "update.succeeded")


def _units(record: Record) -> list[str]:
    units = sorted(record.plan.units(record.member), key=lambda unit: unit.start_order)
    return [record.layout.name_of(unit) for unit in units]


def _script(record: Record, order: Begin) -> str:
    """Return the job. The DCS server keeps its vote during the command, unless it is a part of the daemon."""
    success, daemon = shlex.quote(str(_success_file(record))), record.layout.name_of(DAEMON)
    stop = [] if record.is_witness else [f"systemctl stop {daemon}"]
    # Without a DCS, the start of the daemon has no time limit.
    restarts = [f"systemctl restart {'--no-block ' if unit == daemon else ''}{unit}" for unit in _units(record)]
    lines = [
        "set -e",
        "trap exit TERM",  # The shell first waits for the command, which may itself have begun the shutdown.
        *stop,
        f"(sh -e {_COMMAND} && touch {success})",
        f"if {'true' if order.reboot else _ASKS_FOR_REBOOT}; then",
        f"  touch {_REBOOTING}",
        f"  sleep {order.reboot_delay}",
        f"  systemctl reboot || {{ rm {_REBOOTING} {success}; exit 1; }}",
        "  exit",
        "fi",
        *restarts,
    ]
    return "".join(f"{line}\n" for line in lines)


def begin(record: Record, order: Begin) -> None:
    """Start the job. Raises SetupError."""
    if state(record).phase in (Phase.RUNNING, Phase.REBOOTING):
        raise SetupError("An earlier update is still running there")
    changes = Changes()
    changes.directory(_DIRECTORY, 0o700)
    changes.remove(_success_file(record))
    changes.file(_COMMAND, f"{order.command}\n", 0o600)
    changes.file(_JOB, _script(record, order), 0o600)
    changes.make()
    _write_note(record, order.note)
    properties = (f"--property={each}" for each in _PROPERTIES)
    command = ["systemd-run", f"--unit={UNIT}", "--collect", "--quiet", *properties, "/bin/sh", str(_JOB)]
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise SetupError(f"systemd has not started {UNIT}: {done.stderr.strip()}")


def finish(record: Record) -> None:
    if note := _read_note(record):
        _write_note(record, replace(note, finished=True))


def _write_note(record: Record, note: Note) -> None:
    write_now(_note_file(record), msgspec.json.encode(note).decode())


def _read_note(record: Record) -> Note | None:
    path = _note_file(record)
    try:
        return None if (text := read_text(path)) is None else msgspec.json.decode(text, type=Note)
    except msgspec.DecodeError:
        raise SetupError(f"{path} is damaged. Delete it") from None


def state(record: Record) -> MachineState:
    """Raises SetupError, also while systemd restarts itself."""
    is_running, note = _runs_or_starts(UNIT), _read_note(record)  # The files change only while the unit runs.
    if _REBOOTING.exists():
        return MachineState(phase=Phase.REBOOTING, note=note)
    if is_running:
        return MachineState(phase=Phase.RUNNING, note=note, output=_output(record) if note else ())
    if note is None or note.finished:
        return MachineState(phase=Phase.IDLE, note=note)
    if not _success_file(record).exists():
        return MachineState(phase=Phase.FAILED, note=note, output=_output(record))
    failed = tuple(unit for unit in _units(record) if not _runs_or_starts(unit))
    if _is_shutting_down():  # The operator's command may have begun a reboot.
        return MachineState(phase=Phase.REBOOTING, note=note)
    return MachineState(phase=Phase.FAILED if failed else Phase.STARTING, note=note, failed_units=failed)


def _is_shutting_down() -> bool:
    return service.systemctl("show", "--value", "--property=SystemState") == "stopping"


def _runs_or_starts(unit: str) -> bool:
    lines = service.systemctl("show", "--property=ActiveState,Job", unit).splitlines()
    properties = dict(line.split("=", 1) for line in lines)
    return properties["ActiveState"] not in ("inactive", "failed") or properties.get("Job", "") not in ("", "0")


def _output(record: Record) -> tuple[str, ...]:
    since = _note_file(record).stat().st_mtime
    options = f"--unit={UNIT}", f"--since=@{since:.6f}", f"--lines={_OUTPUT_LINES}", "--output=cat", "--quiet"
    done = subprocess.run(["journalctl", *options], capture_output=True, text=True, errors="replace", check=False)
    return tuple(done.stdout.splitlines()[-_OUTPUT_LINES:])
