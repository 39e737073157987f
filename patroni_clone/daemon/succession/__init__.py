"""Replaces the daemon under a running server, for `patronictl restart --daemon`.

1. The *predecessor* starts the installed program. That *successor* loads its modules and its configuration, and reads
   the DCS as a client would. If it fails, nothing has changed.
2. Directly after a renewal of the lock, the predecessor makes the successor the main process of its systemd unit. It
   then closes all its parts, and passes on the listening socket and any watchdog device. The guardian stays armed.
3. The successor starts as after a crash. The predecessor answers only health checks and failsafe requests.
4. After its first cycle, the successor serves the socket, and the predecessor exits.

The two never control the server at the same time. If the successor dies in step 3, or that step takes `ttl` seconds,
both exit, and systemd starts another daemon. A primary is meanwhile fenced as after a crash.
"""
