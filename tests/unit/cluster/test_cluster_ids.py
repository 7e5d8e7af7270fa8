"""Lists of addresses with two clusters, and requests that reach the wrong one."""

from __future__ import annotations

import pytest
from flotta_cluster.cluster_ids import ClusterChoice, cluster_metadata, mixed_clusters_reason, wrong_cluster_reason


@pytest.mark.parametrize(
    ("reported", "own", "reason"),
    [
        ({}, "", ""),
        ({"a:1": "", "b:1": ""}, "x", ""),
        ({"a:1": "x", "b:1": "", "c:1": "x"}, "", ""),
        ({"a:1": "x"}, "y", ""),  # the list is consistent; the process may be in the wrong place
        ({"a:1": "x", "b:1": "y", "c:1": "y"}, "", "a:1 belongs to cluster x, the other coordinators to cluster y"),
        ({"a:1": "x", "b:1": "y"}, "", "b:1 belongs to cluster y, the other coordinators to cluster x"),
        ({"a:1": "x", "b:1": "y"}, "y", "a:1 belongs to cluster x, the other coordinators to cluster y"),
    ],
)
def test_mixed_cluster_list_error_names_the_addresses(reported: dict[str, str], own: str, reason: str) -> None:
    assert mixed_clusters_reason(reported, own) == (f"{reason}: correct the list" if reason else "")


def test_wrong_cluster_error_names_the_clusters() -> None:
    reason = "node-1 belongs to cluster x, and the request is for cluster y"
    assert wrong_cluster_reason(cluster_metadata("y"), "node-1", "x") == reason
    assert wrong_cluster_reason((("x-flotta-cluster", b"y"),), "node-1", "x") == reason
    for accepted in (cluster_metadata("x"), cluster_metadata(""), (("other", "y"),), None):
        assert not wrong_cluster_reason(accepted, "node-1", "x")
    assert not wrong_cluster_reason(cluster_metadata("y"), "node-1", "")


def test_first_answer_is_inconclusive_while_half_the_list_is_silent() -> None:
    addresses = ("a:1", "b:1", "c:1", "d:1")
    choice = ClusterChoice(addresses, grace_s=3)
    assert choice.choose({}, (), 0, 0) == ""
    assert choice.choose({"a:1": "x", "b:1": "x"}, ("e:1",), 10, 11) == ""
    assert choice.choose({"a:1": "x", "b:1": "x"}, (), 12, 12.9) == ""
    assert choice.choose({"a:1": "x"}, (), 12.9, 13) == "x"
    assert ClusterChoice(addresses).choose({"a:1": "x", "b:1": "x", "c:1": "x"}, (), 0, 0) == "x"
    assert ClusterChoice(addresses).choose({"a:1": "x"}, ("a:1", "c:1", "d:1"), 0, 0) == "x"
    assert ClusterChoice(("a:1",)).choose({"a:1": "x"}, (), 0, 0) == "x"
