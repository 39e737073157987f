"""The failover times that an operator can choose, and the dynamic configuration of each."""

from __future__ import annotations

from collections.abc import Mapping

CHOICES: Mapping[int, Mapping[str, object]] = {
    30: {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "fast_failover": False},
    10: {"ttl": 9, "loop_wait": 1, "retry_timeout": 4, "fast_failover": True, "failsafe_mode": True},
    5: {"ttl": 5, "loop_wait": 1, "retry_timeout": 2, "fast_failover": True, "failsafe_mode": True},
}
"""The settings of each choice, by the seconds without writes after the primary's machine has failed.

30 is Patroni's default, and leaves `failsafe_mode` as it is. The others need that mode, because an election inside the
DCS can take longer than they wait for it."""
FOR_NEW_CLUSTERS = 10
