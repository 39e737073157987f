"""`patronictl upgrade`: a rolling restart to the installed minor version, or an upgrade to another major version.

`command` parses the options, and `snapshot` reads the state of the members. For a minor version, `plan` makes the
decisions and `rolling` carries them out. For a major version, `major` runs the checks and `run` starts and follows the
upgrade. `attachments` has the notes for `patronictl list` and the check for `patronictl doctor`.
"""
