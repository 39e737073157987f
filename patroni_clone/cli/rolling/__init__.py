"""What the commands share that restart the members one at a time: the view of the cluster, and the order."""
