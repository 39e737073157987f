"""When the leader renews its list."""

import pytest

from patroni_clone.features.warm_cache.publisher import Activity, is_due

MB = 1 << 20


@pytest.mark.parametrize(
    ("intervals", "is_repeated", "now", "expected"),
    [
        (3.9, True, Activity(7, 5 * MB + 8192), False),
        (4, True, Activity(7, 5 * MB), True),
        (1, False, Activity(7, 5 * MB), True),
        (1, True, Activity(8, 5 * MB), True),
        (1, True, Activity(7, 7 * MB), True),
        (1, True, Activity(7, None), True),
        (0.9, False, Activity(8, 7 * MB), False),
    ],
)
def test_only_an_idle_server_is_listed_less_often(intervals, is_repeated, now, expected):
    assert is_due(intervals, is_repeated, Activity(7, 5 * MB), now) is expected
