from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.kubernetes import KubernetesStore


@pytest.fixture(params=[False, True], ids=["configmaps", "endpoints"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[KubernetesStore]:
    running = KubernetesStore(tmp_path, use_endpoints=request.param)
    yield running
    running.close()
