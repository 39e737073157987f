"""The choice among the member lists of etcd's servers, of which a starting one still replays an earlier list."""

import pytest

from patroni_clone.features.setup.host.voters import EtcdServer
from patroni_clone.features.setup.installing.etcd_servers import _current_list

NEVER_RUN = [EtcdServer(number, (f"peer{number}",)) for number in (1, 2, 3)]
EARLIER = [EtcdServer(number, (f"peer{number}",), client_urls=("client",)) for number in (1, 2, 3)]
CURRENT = [EtcdServer(4, ("peer1",), learner=True), *EARLIER[1:]]


@pytest.mark.parametrize(
    ("own", "others"),
    [
        (EARLIER, [CURRENT, CURRENT]),
        (EARLIER, [CURRENT]),
        (CURRENT, [EARLIER, CURRENT]),
        (CURRENT, [NEVER_RUN, NEVER_RUN]),
        (CURRENT, []),
        ([], [[], CURRENT]),
    ],
)
def test_a_server_that_has_not_caught_up_is_not_believed(own, others) -> None:
    assert _current_list(own, others) == CURRENT
