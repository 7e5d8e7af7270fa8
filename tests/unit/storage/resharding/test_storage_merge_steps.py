"""What the leader of a shard proposes next while shards merge, and what is removed afterwards."""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core.replica_decisions import (
    AskMembership,
    Drop,
    LocalReplica,
    LocalState,
    MappedShard,
    MapView,
    Origin,
    decide,
)
from flotta_storage.core.resharding.open_merges import CopyPhase, MergeSource, OpenMerge
from flotta_storage.core.shard_state import Stage, new_shard_state
from flotta_storage.merge.merge_steps import MergeStep, next_step, wanted
from flotta_storage.requests.hints import Hints

from tests.unit.storage.storage_support import ShardModel

FIRST = new_shard_state("shard-0", "default", 0, 4)
THIRD = new_shard_state("shard-2", "default", 2, 4)
TARGET = MappedShard("shard-0", 10, False, 0, 4, order=7)
SOURCE = MappedShard("shard-2", 12, False, 2, 4, order=7, into="shard-0")
OPEN_MERGE = OpenMerge(7, 2, (MergeSource("shard-2", 12, 2),))


def step_of(
    stage: Stage,
    shard: MappedShard | None,
    sources: tuple[MappedShard, ...] = (),
    open_merge: OpenMerge | None = None,
    *,
    has_history: bool = False,
    splitting: bool = False,
) -> MergeStep:
    state = THIRD if shard is not None and shard.shard_id == "shard-2" else FIRST
    return next_step(
        replace(state, stage=stage), shard, sources, open_merge, has_history=has_history, splitting=splitting
    )


def test_the_steps_of_a_source() -> None:
    assert step_of(Stage.SERVES, SOURCE) is MergeStep.START_HISTORY
    assert step_of(Stage.SERVES, SOURCE, splitting=True) is MergeStep.WAIT
    assert step_of(Stage.SOURCE, SOURCE, has_history=True) is MergeStep.WAIT
    assert step_of(Stage.SOURCE, replace(SOURCE, sealing=True), has_history=True) is MergeStep.SEAL
    assert step_of(Stage.SEALED, replace(SOURCE, sealing=True), has_history=True) is MergeStep.WAIT
    cancelled = replace(SOURCE, into="", order=0)
    assert step_of(Stage.SOURCE, cancelled, has_history=True) is MergeStep.END_HISTORY
    assert step_of(Stage.SERVES, cancelled, has_history=True) is MergeStep.END_HISTORY
    assert step_of(Stage.SERVES, cancelled) is MergeStep.WAIT


def test_the_steps_of_a_target() -> None:
    assert step_of(Stage.SERVES, TARGET, (SOURCE,)) is MergeStep.START_MERGE
    assert step_of(Stage.SERVES, TARGET, (SOURCE,), splitting=True) is MergeStep.WAIT
    assert step_of(Stage.TARGET, TARGET, (SOURCE,), OPEN_MERGE) is MergeStep.COPY
    whole = replace(OPEN_MERGE, sources=(replace(OPEN_MERGE.sources[0], phase=CopyPhase.WHOLE),))
    assert step_of(Stage.TARGET, TARGET, (SOURCE,), whole) is MergeStep.MERGE
    assert step_of(Stage.TARGET, replace(TARGET, order=0), (), OPEN_MERGE) is MergeStep.CANCEL_MERGE
    later = (replace(TARGET, order=8), (replace(SOURCE, order=8),))
    assert step_of(Stage.TARGET, *later, OPEN_MERGE) is MergeStep.CANCEL_MERGE


@pytest.mark.parametrize("stage", list(Stage))
def test_shard_missing_from_the_map_takes_no_step(stage: Stage) -> None:
    assert step_of(stage, None, (), OPEN_MERGE, has_history=True) is MergeStep.WAIT


def test_finished_target_or_mismatched_sources_start_no_merge() -> None:
    assert wanted(FIRST, TARGET, (SOURCE,)) == OPEN_MERGE
    assert wanted(replace(FIRST, shard_count=2), TARGET, (SOURCE,)) is None
    assert wanted(FIRST, TARGET, (replace(SOURCE, shard_index=3),)) is None
    assert wanted(FIRST, TARGET, (replace(SOURCE, order=6),)) is None
    assert wanted(replace(FIRST, shard_count=1), TARGET, (SOURCE, SOURCE, SOURCE)) is None


def test_only_replicas_of_removed_shards_are_deleted_without_asking() -> None:
    replicas = {
        group: LocalReplica(group, 1 << 32 | group, f"shard-{group}", Origin.CREATION, made=True)
        for group in (10, 12, 13)
    }
    local = LocalState("node-1", 1, "c", replicas=replicas)
    target = replace(TARGET, members={1 << 32 | 10: "node-1"}, merged=frozenset({12}))
    actions = decide(MapView("c", 5, {10: target}, {"node-2": "a:1"}), local)
    assert actions == [Drop(12), AskMembership(13, 1 << 32 | 13, "shard-13", ("node-2",))]
    assert decide(MapView("c", 0, {10: target}), local) == []
    here = replace(SOURCE, members={1 << 32 | 12: "node-1"})
    both = decide(MapView("c", 5, {10: target, 12: here}, {"node-2": "a:1"}), local)
    assert [type(action) for action in both] == [AskMembership], "as long as the map has the shard it stays"


def test_requests_to_a_removed_shard_are_redirected() -> None:
    def record(index: int, count: int, node: str) -> pb.ShardRecord:
        detail = pb.ShardDetail(group_id=10 + index, shard_index=index, shard_count=count)
        return pb.ShardRecord(shard_id=f"shard-{index}", leader=node, detail=detail)

    model = MapModel("c")
    state = pb.ClusterState(map_version=3, cluster_id="c")
    state.partitioning.num_shards = 2
    for number, node in enumerate(("node-1", "node-2"), start=1):
        state.nodes[node].CopyFrom(pb.NodeRecord(node_id=node, address=f"h:{number}"))
    for index, count in ((0, 4), (1, 2), (2, 4)):
        state.shards[f"shard-{index}"].CopyFrom(record(index, count, f"node-{index % 2 + 1}"))
    model.take(model.map.with_state(state))
    hints = Hints(model, "node-1")
    for number in range(100):
        key = b"k%d" % number
        home = model.home_of(key)
        assert home in ("shard-0", "shard-1", "shard-2")
        assert hints.home("shard-3", key) == home, "what shard-3 had is wherever its keys are now"
        assert hints.home("shard-0", key) == "shard-0"
    assert hints.home("shard-3", b"") == "shard-3", "a scan has no key"


def test_dropped_shard_skips_its_cleanup() -> None:
    state, dropped = ShardModel().state(), replace(SOURCE, into="", sealing=True)
    for splitting in (True, False):
        step = next_step(state, dropped, (), None, has_history=not splitting, splitting=splitting)
        assert step is MergeStep.SEAL_DIRECTLY
