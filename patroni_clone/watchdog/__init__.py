"""The watchdog, a device that resets the machine if the daemon stops renewing the leader lock.

The daemon feeds the watchdog right after each successful renewal, and at no other time. The timeout is shorter than
`ttl`, so a primary whose daemon hangs is down before another member can acquire the expired lock. If no device is used,
the guardian takes its place. The guardian is a separate process that kills PostgreSQL.
"""

from .controller import Watchdog
from .settings import seconds_to_give

__all__ = ["Watchdog", "seconds_to_give"]
