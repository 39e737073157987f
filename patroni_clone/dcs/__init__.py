"""The distributed configuration store (DCS), which holds the leader lock and the state of the cluster.

* `operations.Dcs` has the cluster operations that the daemon and `patronictl` call. It encodes and decodes the keys.
* `backend.Backend` has the ten operations on keys that each kind of DCS implements, in a package of its own.
* `groups` reads the other groups of a Citus cluster.
* `factory.create_dcs` builds the `Dcs` that a configuration names.

An operation has one of three outcomes:

* **ok**: it returns True or a result.
* **refused**: the DCS decided that the condition does not hold. The operation returns False or None.
* **unavailable**: there was no decisive answer in time. The operation raises `DcsError`.

The last two must never be confused. If a refusal is treated as an outage, the primary is demoted too late. If an outage
is treated as a refusal, the primary is demoted needlessly.
"""

from .backend import ChangeKind, DcsSettings, OnChange, kind_of
from .errors import DcsConfigError, DcsError, DcsRefused, TooLarge, Vacant
from .factory import create_dcs, section_of
from .operations import Dcs

__all__ = [
    "ChangeKind",
    "Dcs",
    "DcsConfigError",
    "DcsError",
    "DcsRefused",
    "DcsSettings",
    "OnChange",
    "TooLarge",
    "Vacant",
    "create_dcs",
    "kind_of",
    "section_of",
]
