"""The released functions, classes, methods and properties that have been moved or renamed.

The key is the current path of the module that offered the name. Each row maps `name` or `Class.name` to
`module:name` or `module:Class.name`. If the arguments differ, or nothing replaces the name, the target is a function or
property in a module of this package. Paths are relative to `patroni_clone`.
"""

NAMES: dict[str, dict[str, str]] = {
    # ------------------------------------------------------------------------------------ entry points
    # ------------------------------------------------------------------------------------ cli
    # ------------------------------------------------------------------------------------ config and configtool
    # ------------------------------------------------------------------------------------ dcs
    # ------------------------------------------------------------------------------------ domain
    # ------------------------------------------------------------------------------------ loop
    "loop.executor": {"Actor": "loop.executor:Executor"},
    "loop.known_peers": {"Fellows": "loop.known_peers:KnownPeers"},
    "loop.lease_enforcer": {"Fence": "loop.lease_enforcer:LeaseEnforcer"},
    "loop.requests": {"Desk": "loop.requests:RequestQueue"},
    "loop.scheduler": {"Pace": "loop.scheduler:Scheduler"},
    "loop.shutdown": {"Leaving": "loop.shutdown:Shutdown"},
    # ------------------------------------------------------------------------------------ postgresql
    # ------------------------------------------------------------------------------------ rest
    # ------------------------------------------------------------------------------------ rules
    # ------------------------------------------------------------------------------------ simulate
    # ------------------------------------------------------------------------------------ system and watchdog
    "system.worker_pool": {"Lane": "system.worker_pool:WorkerPool"},
}
