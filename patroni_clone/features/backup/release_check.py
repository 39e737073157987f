"""Refuses to be imported by a daemon of release 1.x whose package has been replaced with this release.

Such a daemon imports the code for a restore only when it needs it, and would run a mix of both releases. The modules
that it asks for therefore import this one first. Later daemons load all their code when they start.
"""

import sys

from ... import RELEASE

if RELEASE.startswith("1."):  # This is the release that the process has loaded, not the one on the disk.
    _MESSAGE = "patroni_clone was upgraded while this daemon was running. Restart the daemon, and repeat the restore"
    _http, _port = (sys.modules[f"patroni_clone.{name}"] for name in ("rest.http", "features.backup.restore.port"))
    # That daemon's REST API sends a Reply to the client, and its HA loop publishes a RestoreError as a failed restore.
    _error = type("Upgraded", (_http.Reply, _port.RestoreError), {})(_http.text(412, _MESSAGE))
    _error.args = (_MESSAGE,)
    raise _error
