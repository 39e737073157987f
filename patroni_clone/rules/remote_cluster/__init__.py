"""The rules of a standby cluster, which follows a server outside the cluster."""
