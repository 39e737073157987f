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
    # ------------------------------------------------------------------------------------ postgresql
    # ------------------------------------------------------------------------------------ rest
    # ------------------------------------------------------------------------------------ rules
    # ------------------------------------------------------------------------------------ simulate
    # ------------------------------------------------------------------------------------ system and watchdog
    "system.worker_pool": {"Lane": "system.worker_pool:WorkerPool"},
}
