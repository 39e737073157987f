"""Everything that a member or `patronictl` reports. The loop and its rules import nothing from here.

_probes        collects evidence from the servers, the DCS and the machine
_inspector     runs the probes in the daemon
_findings      finds the warnings and errors in the evidence
_state         derives the overall state, for `status`, the web page and the metrics
_forecast      describes what a failure or a request would cause, for `explain`
_events        describes what has happened, for the log and `events`
_recording     writes and reads the decision log, and writes the flight recording
_loop_reports  observes the loop

The exported names are imported on first use, so that a command loads only the reports that it shows.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..postgresql.server.logins import Logins
    from ..postgresql.streaming_diagnosis import Segment, removed_segment
    from .events.decision_log import account
    from .events.incident_reports import guardian_kill
    from .findings.root_causes import is_accepted
    from .findings.threats import certificates as certificate_findings
    from .findings.threats import fencing as fencing_findings
    from .findings.threats import server_findings
    from .forecast.explain import explain
    from .forecast.explanation import AwaitedLines, Explanation, Facts
    from .forecast.outages import DCS_ELECTION_SECONDS
    from .forecast.outages import expected as expected_outages
    from .forecast.risks import for_program as outages_for_program
    from .forecast.site_loss import outcomes as site_loss_outcomes
    from .inspector.collector import Inspector
    from .inspector.configuration_file import checks as configuration_file_checks
    from .inspector.schedule import Check, Intervals, no_checks
    from .inspector.switchover import refusal as switchover_refusal
    from .loop_reports import LoopReports
    from .probes.client_programs import find_older_pg_dump
    from .probes.leader_watch import LeaderWatch
    from .probes.sites import dcs_majority
    from .probes.tls import file_expiry_time, server_expiry_time
    from .probes.tls import inspect as inspect_certificates
    from .recording.recorder import ROUTINE, Recorder
    from .state.overview import Evidence, MemberState, Overview, Problem, State, combined, members_to_ask, overview
    from .state.verdict import commits_with, requested_successors

__all__ = [
    "DCS_ELECTION_SECONDS",
    "ROUTINE",
    "AwaitedLines",
    "Check",
    "Evidence",
    "Explanation",
    "Facts",
    "Inspector",
    "Intervals",
    "LeaderWatch",
    "Logins",
    "LoopReports",
    "MemberState",
    "Overview",
    "Problem",
    "Recorder",
    "Segment",
    "State",
    "account",
    "certificate_findings",
    "combined",
    "commits_with",
    "configuration_file_checks",
    "dcs_majority",
    "expected_outages",
    "explain",
    "fencing_findings",
    "file_expiry_time",
    "find_older_pg_dump",
    "guardian_kill",
    "inspect_certificates",
    "is_accepted",
    "members_to_ask",
    "no_checks",
    "outages_for_program",
    "overview",
    "removed_segment",
    "requested_successors",
    "server_expiry_time",
    "server_findings",
    "site_loss_outcomes",
    "switchover_refusal",
]

_DEFINED_IN = {
    "account": "_events.decision_log:account",
    "guardian_kill": "_events.incident_reports:guardian_kill",
    "is_accepted": "_findings.findings:is_accepted",
    "certificate_findings": "_findings.threats:certificates",
    "fencing_findings": "_findings.threats:fencing",
    "server_findings": "_findings.threats:server_findings",
    "AwaitedLines": "_forecast.explanation:AwaitedLines",
    "explain": "_forecast.explain:explain",
    "Explanation": "_forecast.explanation:Explanation",
    "Facts": "_forecast.explanation:Facts",
    "DCS_ELECTION_SECONDS": "_forecast.outages:DCS_ELECTION_SECONDS",
    "expected_outages": "_forecast.outages:expected",
    "outages_for_program": "_forecast.risks:for_program",
    "site_loss_outcomes": "_forecast.site_loss:outcomes",
    "Inspector": "_inspector.collector:Inspector",
    "configuration_file_checks": "_inspector.configuration_file:checks",
    "Check": "_inspector.schedule:Check",
    "Intervals": "_inspector.schedule:Intervals",
    "no_checks": "_inspector.schedule:no_checks",
    "switchover_refusal": "_inspector.switchover:refusal",
    "LeaderWatch": "_probes.leader_watch:LeaderWatch",
    "LoopReports": "_loop_reports:LoopReports",
    "find_older_pg_dump": "_probes.client_programs:find_older_pg_dump",
    "dcs_majority": "_probes.sites:dcs_majority",
    "Logins": ".postgresql.server._logins:Logins",
    "Segment": ".postgresql._streaming:Segment",
    "removed_segment": ".postgresql._streaming:removed_segment",
    "file_expiry_time": "_probes.tls:file_expiry_time",
    "inspect_certificates": "_probes.tls:inspect",
    "server_expiry_time": "_probes.tls:server_expiry_time",
    "ROUTINE": "_recording.recorder:ROUTINE",
    "Recorder": "_recording.recorder:Recorder",
    "Evidence": "_state.overview:Evidence",
    "MemberState": "_state.overview:MemberState",
    "Overview": "_state.overview:Overview",
    "Problem": "_state.overview:Problem",
    "State": "_state.overview:State",
    "combined": "_state.overview:combined",
    "members_to_ask": "_state.overview:members_to_ask",
    "overview": "_state.overview:overview",
    "commits_with": "_state.verdict:commits_with",
    "requested_successors": "_state.verdict:requested_successors",
}

if not TYPE_CHECKING:  # mypy would accept any attribute of a module that has `__getattr__`

    def __getattr__(name: str) -> object:
        if name not in _DEFINED_IN:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module, _, attribute = _DEFINED_IN[name].partition(":")
        return getattr(import_module(f".{module}", __name__), attribute)
