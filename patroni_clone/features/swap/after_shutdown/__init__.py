"""`patronictl promote-cluster --after-shutdown`, which replaces a server outside the cluster, the *source*.

The command decides. The standby leader observes and acts for it, because only the members are sure to reach the source.

* `command` checks, fences, waits and promotes.
* `orders` records the fence in the DCS, and `fence` creates and removes it on the source.
* `rules` decides when the promotion loses no commit.
* `probe` examines the source and the local WAL, and `messages` has its results.
* `attachments` offers the probe as `POST /source`, and watches the source after the promotion.
* `findings` reports a fence that remains, and a source that runs again.
"""
