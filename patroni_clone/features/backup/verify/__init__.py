"""Restores a backup into a scratch directory beside a standby that keeps streaming, to verify or to inspect it.

`state` has what the members publish and decides which of them verifies when. `findings` reports on that. `verifier`
runs one `verification` at a time in a `scratch_directory`, and `attachments` connects it to the loop and the REST API.
An `open_copy` is a verification that stops at a target, and keeps its server running.
"""
