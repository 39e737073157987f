"""Refuses the verifications of a daemon of release 1.x whose package has been replaced with this release.

Such a daemon imports this module and then `verification` when its first verification begins. Unlike `release_check`,
this module must not raise an exception, because that would fail every cycle while a scheduled verification is due.
"""

import sys

from .... import RELEASE
from .state import Result


class Scratch:
    """Stands in for both `Scratch` and `Verification` of that release, and touches no file."""

    progress = ""
    stopped_because = "patroni_clone was upgraded while this daemon was running. Restart the daemon"

    def __init__(self, *_: object) -> None:
        pass

    def run(self, started: float, label: str) -> Result:
        return Result(started=started, error=self.stopped_because)


Verification = Scratch
if RELEASE.startswith("1."):
    sys.modules[f"{__package__}.verification"] = sys.modules[__name__]
