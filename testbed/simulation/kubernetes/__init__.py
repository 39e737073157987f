"""Kubernetes as the simulated DCS. The members run the real back end, `dcs.kubernetes`, down to its HTTP requests.

| module | contents |
|---|---|
| `apiserver` | objects with versions, in which nothing expires |
| `store` | the keys that the invariants read from these objects, and what operators do to them |
| `member` | the back end of one member, and the network between it and the API server |
| `virtual` | the clocks and threads that the back end uses during a simulation |
"""

from .store import KubernetesStore

__all__ = ["KubernetesStore"]
