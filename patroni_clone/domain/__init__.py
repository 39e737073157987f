"""The values and protocols that all other packages share: the cluster, the server, the ports, timing and tags."""
