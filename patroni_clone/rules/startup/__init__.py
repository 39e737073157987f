"""The rules that create, recover, rewind and start a server."""
