"""The released functions, classes, methods and properties that have been moved or renamed.

The key is the current path of the module that offered the name. Each row maps `name` or `Class.name` to
`module:name` or `module:Class.name`. If the arguments differ, or nothing replaces the name, the target is a function or
property in a module of this package. Paths are relative to `patroni_clone`.
"""

NAMES: dict[str, dict[str, str]] = {
    # ------------------------------------------------------------------------------------ entry points
    # ------------------------------------------------------------------------------------ cli
    "cli.doctor": {
        "examine": "cli.doctor.command:examine",
        "document": "cli.doctor.command:document",
        "text": "cli.doctor.command:text",
    },
    "cli.doctor.results": {
        "Finding": "cli.doctor.results:CheckResult",
    },
    "cli.check": {
        "Problem": "_compat.config:Problem",
        "adjustments": "_compat.config:adjustments",
        "problems": "_compat.config:problems",
        "refused": "config.checks.fatal:refusal_reason",
    },
    "cli.members": {
        "loop_seconds": "cli.session:loop_seconds",
    },
    "cli.doctor.facts": {
        "in_parallel": "system.worker_pool:map_in_parallel",
    },
    # ------------------------------------------------------------------------------------ config and configtool
    "config.finding": {
        "Verdict": "config.finding:Finding",
    },
    "config.checks.parameters": {
        "own_parameter_verdicts": "config.checks.parameters:own_parameter_findings",
        "parameter_verdicts": "config.checks.parameters:parameter_findings",
    },
    "config.validation": {
        "Judged": "_compat.config:Judged",
        "judge_dynamic": "_compat.config:judge_dynamic",
        "judge_request": "_compat.config:judge_request",
        "judge_edit": "_compat.config:judge_edit",
        "judge_local": "_compat.config:judge_local",
        "unfilled": "config.checks.local:unfilled",
        "without_effect": "config.checks.unused:without_effect",
        "is_unknown": "config.checks.unused:is_unknown",
        "copy_methods": "config.checks.unused:copy_methods",
        "shown": "config.finding:describe_value",
    },
    "config": {
        "check_local": "_compat.config:check_local",
        "check_dynamic": "config.checks.fatal:check_dynamic",
        "is_unknown": "config.checks.unused:is_unknown",
        "remarks": "config.usable:remarks",
        "without_misfits": "config.usable:without_misfits",
    },
    "config.usable": {
        "check_local": "_compat.config:check_local",
        "check_dynamic": "config.checks.fatal:check_dynamic",
        "two_readings": "config.checks.spelling:two_readings",
    },
    # ------------------------------------------------------------------------------------ dcs
    # ------------------------------------------------------------------------------------ domain
    "domain.key": {
        "Key.fits": "domain.key:Key.is_valid",
    },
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
    "system.log": {"FILE": "system.log_file:FILE"},
    "system.worker_pool": {"Lane": "system.worker_pool:WorkerPool"},
}
