"""Recordings of released versions open whole, even after classes, fields and enum members were renamed or moved."""

import gzip
import json
from enum import Enum
from pathlib import Path

import pytest
from msgspec import Struct

from patroni_clone.features.backup.restore import attachments as restore
from patroni_clone.features.upgrade import attachments as upgrade
from patroni_clone.loop.recorded_types import RecordedTypes, Registry, registry
from patroni_clone.loop.recording_codec import RecordingError, decode
from testbed.clusters.released import RELEASES

FEATURES = (upgrade.RECORDED_TYPES, restore.RECORDED_TYPES)
RELEASED = Path(__file__).parents[2] / "released"
RECORDINGS = [
    *RELEASED.glob("flight-*.jsonl"),
    *(path for kind in ("flight", "idle") for path in sorted(RELEASED.rglob(f"*.{kind}.jsonl.gz"))),
]


@pytest.mark.parametrize("release", RELEASES)
def test_every_name_that_a_release_can_record_is_known(release: str) -> None:
    lost = []
    for class_name, names in json.loads((RELEASED / f"recorded-names-{release}.json").read_text()).items():
        kind = registry(FEATURES).find(class_name)
        if issubclass(kind, Enum):
            assert len({registry(FEATURES).member(class_name, name) for name in names}) == len(names)
        else:
            lost += [f"{class_name}.{name}" for name in names if registry(FEATURES).path(kind, name) is None]
    assert lost == [], "Add each renamed field to the tables in loop/recorded_types.py."


@pytest.mark.parametrize("path", RECORDINGS, ids=lambda path: str(path.relative_to(RELEASED)))
def test_a_released_recording_loses_no_field(path: Path) -> None:
    content = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    lost: list[str] = []
    assert [decode(json.loads(line), lost.append, features=FEATURES) for line in content.splitlines()]
    assert set(lost) == set()


def test_a_field_of_a_later_version_is_skipped_and_reported() -> None:
    lost: list[str] = []
    reason = decode({"$": "Reason", "test": "a", "text": "b", "later": {"$": "Later"}}, lost.append, features=())
    assert (reason.text, lost) == ("b", ["Reason.later"])


def test_a_class_that_is_not_registered_is_refused() -> None:
    with pytest.raises(RecordingError):
        decode({"$": "RecordedTypes"}, features=())


class Phase(Enum):
    WAITING = "waiting"
    DONE = "done"


class Group(Struct, frozen=True):
    phase: Phase = Phase.WAITING
    tries: int = 0


class State(Struct, frozen=True):
    name: str = ""
    rewind: Group = Group()


for _kind in (Phase, Group, State):
    _kind.__module__ = "patroni_clone.example"  # the registry accepts only classes of the package

EXAMPLE = RecordedTypes(
    roots=(State,),
    classes={"Memory": "State", "Stage": "Phase"},
    fields={"State.title": "name", "State.rewind": "rewind.phase", "State.attempts": "rewind.tries"},
    members={"Phase.OVER": "DONE"},
    converters={"Group.phase": Phase},
)


def test_former_names_are_translated() -> None:
    types = Registry(EXAMPLE)
    values = {"title": "n1", "rewind": types.member("Stage", "OVER"), "attempts": 2}
    assert types.build(types.find("Memory"), values) == State("n1", Group(Phase.DONE, 2))


def test_a_group_may_have_the_name_of_a_field_that_moved_into_it() -> None:
    values = {"rewind": Group(Phase.DONE), "attempts": 2}
    assert Registry(EXAMPLE).build(State, values) == State("", Group(Phase.DONE, 2))


def test_a_value_of_a_former_type_is_converted() -> None:
    assert Registry(EXAMPLE).build(State, {"rewind": "done"}) == State("", Group(Phase.DONE))


def test_two_classes_with_one_name_are_refused() -> None:
    twin = type("Group", (), {"__module__": "patroni_clone.other"})
    with pytest.raises(TypeError, match="same name"):
        Registry(EXAMPLE, RecordedTypes(roots=(twin,)))
