"""Names the holder of a leader lock that a Kubernetes pod has left to a new pod with the same name."""


def predecessor_name(name: str) -> str:
    """Return the leader's name while an earlier pod of this member holds the lock. No member can have that name."""
    return f"{name} (another pod)"
