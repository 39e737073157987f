"""The steps of an upgrade to another major version."""

from __future__ import annotations

from msgspec.structs import replace

from ...dcs import DcsError
from ...rules import model as m
from ...rules import steps as s
from .. import upgrade
from ..log import logger
from .handlers import Context, Handlers, answered

HANDLERS = Handlers()


@HANDLERS.add(s.GiveUpUpgrade, needs_dcs=True)
def _give_up_upgrade(loop: Context, step: s.GiveUpUpgrade, obs: m.Observation) -> m.Observation:
    found = obs.cluster.upgrade
    assert found is not None
    try:
        written = loop.parts.dcs.write_upgrade(replace(found, phase="given up", why=step.why))
    except DcsError as error:
        return loop.unavailable(obs, error)
    return answered(obs, upgrade_settled=written is not None)


@HANDLERS.add(s.ForgoWayBack, needs_dcs=True)
def _forgo_way_back(loop: Context, _: s.ForgoWayBack, obs: m.Observation) -> m.Observation:
    found = obs.cluster.upgrade
    assert found is not None
    try:
        written = loop.parts.dcs.write_upgrade(replace(found, reserve="", holders=()))
    except DcsError as error:
        return loop.unavailable(obs, error)
    return answered(obs, upgrade_settled=written is not None)


@HANDLERS.add(s.BeginAnew, needs_dcs=True)
def _begin_anew(loop: Context, _: s.BeginAnew, obs: m.Observation) -> m.Observation:
    try:
        loop.parts.dcs.reset_for_new_system(obs.server.system_identifier, obs.server.position)
    except DcsError as error:
        return loop.unavailable(obs, error)
    return answered(obs, upgrade_settled=True)


@HANDLERS.add(s.RestoreUpgrade)
def _restore_upgrade(loop: Context, step: s.RestoreUpgrade, obs: m.Observation) -> m.Observation:
    found = obs.cluster.upgrade  # restored from the same backup as the other keys
    try:
        loop.parts.dcs.write_upgrade(replace(step.upgrade, revision=found.revision if found is not None else 0))
    except DcsError as error:
        logger.warning("Could not restore /upgrade: %s", error)
    return answered(obs, upgrade_settled=True)


@HANDLERS.add(s.TidyUpgrade)
def _tidy_upgrade(loop: Context, _: s.TidyUpgrade, obs: m.Observation) -> m.Observation:
    state = loop.state

    def work() -> None:
        try:
            upgrade.tidy(state)
        finally:
            state.tidying = False

    if not state.tidying:
        state.tidying = True
        try:
            loop.parts.runtime.spawn("tidy", work)
        except RuntimeError as error:  # no thread is available; the next cycle tries again
            logger.error("What is left of the upgrade could not be begun: %s", error)
            state.tidying = False
    return answered(obs, upgrade_settled=True)
