"""The groups of the loop's memory, their transitions, and the released `Memory`."""

from __future__ import annotations

import inspect

import pytest
from msgspec import Struct
from msgspec.structs import asdict, astuple, replace

from patroni_clone.loop.recorded_types import RENAMED_MEMORY_FIELDS
from patroni_clone.loop.wire import decode, encode
from patroni_clone.rules import model, steps
from patroni_clone.rules.memory import LoopMemory, election_memory, recovery_memory, rewind_memory
from patroni_clone.rules.memory.loop_memory import GROUP_OF
from patroni_clone.rules.memory.rewind_memory import Rewind, RewindMemory

RELEASED_FIELDS = list(inspect.signature(model.Memory).parameters)


def test_every_field_belongs_to_exactly_one_group() -> None:
    groups = [value for value in astuple(LoopMemory()) if isinstance(value, Struct)]
    names = [name for group in groups for name in group.__struct_fields__]
    assert sorted(names) == sorted(GROUP_OF)
    assert not GROUP_OF.keys() & set(LoopMemory.__struct_fields__)


def test_a_transition_keeps_the_fields_that_it_does_not_name() -> None:
    memory = LoopMemory().updated((rewind_memory.ALLOWED_IN_PAUSE | recovery_memory.start_failed(2)).values)
    memory = memory.updated(rewind_memory.WAL_DIVERGED.values)
    assert memory.divergence == RewindMemory(Rewind.NEED, rewind_in_pause=True)
    assert memory.recovery.failed_starts == 2


@pytest.mark.parametrize("state", Rewind)
def test_requesting_a_check_keeps_a_known_divergence(state: Rewind) -> None:
    after = LoopMemory(divergence=RewindMemory(state)).updated(rewind_memory.check_requested(state).values).divergence
    known = state in (Rewind.NEED, Rewind.FAILED, Rewind.FOREIGN)
    assert after == RewindMemory(state if known else Rewind.CHECK, recheck=state is Rewind.FAILED)


def test_the_released_memory_keeps_its_arguments_and_attributes() -> None:
    values = list(range(100, 100 + len(RELEASED_FIELDS)))
    memory = model.Memory(*values)
    assert isinstance(memory, model.Memory)
    assert memory == model.Memory(**dict(zip(RELEASED_FIELDS, values, strict=True)))
    assert [getattr(memory, name) for name in RELEASED_FIELDS] == values


@pytest.mark.parametrize("name", RELEASED_FIELDS)
def test_a_released_field_can_be_replaced(name: str) -> None:
    memory = replace(model.Memory(), **{name: 7})
    assert asdict(memory)[name] == 7
    assert memory == model.Memory(**{name: 7})
    assert memory != model.Memory()
    grouped = LoopMemory().updated(steps.remember(**{name: 7}).values)
    assert grouped == memory == decode(encode(memory))
    assert all(getattr(memory, group) == getattr(grouped, group) for group in LoopMemory.__struct_fields__)


def test_the_released_memory_takes_every_transition_and_stays_replaceable() -> None:
    values = {name: number for number, name in enumerate(GROUP_OF)}
    memory = model.Memory().updated(values)
    assert memory == LoopMemory().updated(values)
    assert replace(memory, told_position=-1).election.failsafe_lsn == -1


def test_the_released_step_accepts_the_released_field_names() -> None:
    expected = election_memory.failsafe_lsn_received(7, "n2")
    released = {"told_position": 7, "told_by": "n2"}
    assert steps.remember(**released) == steps.Remember(released) == expected
    assert decode({"$": "Remember", "values": released}) == expected
    assert isinstance(expected, steps.Remember)


@pytest.mark.parametrize(
    "name", [name for name in RELEASED_FIELDS if RENAMED_MEMORY_FIELDS.get(name, name) in GROUP_OF]
)
def test_a_recorded_field_is_placed_in_its_group(name: str) -> None:
    assert getattr(decode({"$": "Memory", name: 7}), name) == 7
