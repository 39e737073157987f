"""`setup status`: whose answer counts, and the clusters for which there is none."""

import json
import shutil
import socket
from pathlib import Path

import pytest

from patroni_clone.features.setup import status
from patroni_clone.reports.state.overview import MemberState, Overview, State
from testbed.clusters.setup_directory import CREATE, DIRECTORY, run


def overview(state: str, leader: str) -> Overview:
    members = tuple(MemberState(name, "primary" if name in leader else "replica", "running", True, 0) for name in "abc")
    return Overview("batman", State(state), "", (), members)


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ({"b": ("healthy", "a"), "a": ("degraded", "a")}, "a"),
        ({"a": ("healthy", "a"), "b": ("no primary", "b")}, "b"),
        ({"b": ("no primary", "a"), "c": ("degraded", "a")}, "c"),
        ({"b": ("unknown", "a"), "c": ("failing over", "a")}, "c"),
        ({"b": ("unknown", "a")}, "b"),
    ],
)
def test_whose_answer_counts(answers, expected):
    assert status.most_credible({name: overview(*answer) for name, answer in answers.items()}) == expected


def test_two_primaries_are_no_leader():
    assert (status.leader_in(overview("degraded", "ab")), status.leader_in(overview("healthy", "b"))) == (None, "b")


def test_each_directory_without_an_answer_gets_its_reason(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.chdir(tmp_path)
    run(*CREATE)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        text = f"cluster: robin\nmembers: {{a: 127.0.0.1, b: removed}}\nports: {{rest: {closed.getsockname()[1]}}}\n"
        for name, content in {"down": text, "no-ca": text, "bad": "cluster: ["}.items():
            Path(name).mkdir()
            Path(name, "cluster.yml").write_text(content)
        shutil.copy(DIRECTORY / "ca.pem", "down")
        assert (
            run("status", "down", code=3).output.splitlines()[1].startswith("robin    unknown  -       No member has")
        )
        rows = json.loads(run("status", "down", "no-ca", "bad", "missing", "-f", "json", code=3).output)
    assert {row["state"] for row in rows} == {"unknown"}
    causes = "a (Connection refused).", "no-ca/ca.pem is missing", "bad/cluster.yml", "it has no cluster.yml"
    assert [cause in row["reason"] for cause, row in zip(causes, rows, strict=True)] == [True] * 4, rows
