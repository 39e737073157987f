"""How the leader lock of a replaced Kubernetes pod appears to the pod that has taken its name."""


def predecessor_name(name: str) -> str:
    """Return the leader's name while an earlier pod of this member holds the lock. No member can have that name."""
    return f"{name} (another pod)"
