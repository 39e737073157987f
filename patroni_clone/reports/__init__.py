"""Everything that a member or `patronictl` reports. The loop and its rules import nothing from here.

probes/       collects evidence from the servers, the DCS and the machine
inspector/    runs the probes in the daemon
findings/     finds the warnings and errors in the evidence
state/        derives the overall state, for `status`, the web page and the metrics
forecast/     describes what a failure or a request would cause, for `explain`
events/       describes what has happened, for the log and `events`
recording/    writes and reads the decision log, and writes the flight recording
loop_reports  observes the loop
"""
