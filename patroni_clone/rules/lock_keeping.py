"""Decide what the lock keeper may do.

That thread (`loop.lock_keeper`) renews the leader lock while the loop waits for a slow disk or name server.
"""

from ..domain.server import PgState, Role
from ..domain.timing import Timing


def may_act(*, running: bool, loop_waits: bool, dcs_timing: Timing, timing: Timing) -> bool:
    """Return True if the keeper may act. A lease must not count with a `ttl` that the DCS client does not use yet."""
    return running and loop_waits and dcs_timing == timing


def may_write_member_key(*, had_lease: bool, extended: bool) -> bool:
    """Return False for a holder whose lease was not extended, because in some DCSs the write also renews the lock."""
    return extended or not had_lease


def may_ask_for_consent(state: PgState, role: Role, *, paused: bool) -> bool:
    """Return True if failsafe mode may extend the lease while the DCS is unreachable."""
    return not paused and state is PgState.RUNNING and role is Role.PRIMARY
