"""Proves that a backup can be restored, in a scratch directory beside a standby that keeps streaming.

`state` has what the members publish and decides which of them verifies when. `findings` reports on that. `verifier`
runs one `verification` at a time in a `scratch` directory, and `attachments` connects it to the loop and the REST API.
"""
