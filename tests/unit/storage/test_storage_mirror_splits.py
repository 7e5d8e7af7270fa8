"""`kv.mirror@2`: a shard of a mirror records the split of its source."""

from __future__ import annotations

import pytest
from flotta_proto.flotta.mirror_pb2 import Progress, Step
from flotta_proto.flotta.storage_pb2 import ShardSplit
from flotta_storage.core.keys import MIRROR_KEY
from flotta_storage.mirrors.mirror_command import StepKind, split_step_payload
from flotta_storage.mirrors.mirror_progress import MirrorProgress, decode_progress, of_message
from flotta_storage.mirrors.step_checks import check_step
from mirror_support import first_page, row, step
from test_storage_mirrors import NOW_MS, Shard

AT = Progress(copy=1, whole=True, revision=10, changed=9, changed_ms=5)
SPLIT = ShardSplit(revision=11, shard_count=6, child_revision=12)


def split_step(at=AT, **other):
    return Step(**{"before": at, "after": at, "num_shards": 2, "split": SPLIT} | other)


def record(shard, one):
    return shard.apply(split_step_payload(NOW_MS, 1, one.SerializeToString()))[0].kind


def after_split(shard, count, index):
    return decode_progress(shard.machine.kept_row(MIRROR_KEY), count, index)


@pytest.fixture
def shard():
    shard = Shard(shard_count=2)
    assert shard.take(step(Progress(copy=1), AT)) is StepKind.DONE
    return shard


def test_the_shard_and_its_children_continue_after_the_same_split_only(shard):
    assert check_step(split_step()) is None
    assert record(shard, split_step()) is record(shard, split_step()) is StepKind.DONE
    assert shard.progress() == of_message(AT)
    assert [after_split(shard, 6, index) for index in (0, 2, 4)] == [
        of_message(AT)._replace(revision=revision) for revision in (11, 12, 12)
    ]
    assert after_split(shard, 4, 0) == after_split(shard, 12, 2) == after_split(shard, 1, 0) == MirrorProgress(1)


def test_a_split_is_not_recorded_elsewhere_or_by_the_earlier_command(shard):
    assert record(shard, split_step(Progress(copy=1, whole=True, revision=10))) is StepKind.ELSEWHERE
    assert record(shard, split_step(num_shards=3)) is StepKind.ELSEWHERE
    assert shard.take(split_step()) is StepKind.DONE, "as a leader of an earlier release logs it"
    assert after_split(shard, 6, 0) == MirrorProgress(1)


def test_a_later_step_removes_the_record(shard):
    record(shard, split_step())
    assert shard.take(first_page(copy=2)) is StepKind.DONE
    assert after_split(shard, 6, 2) == MirrorProgress(2)


@pytest.mark.parametrize(
    ("bad", "field"),
    [
        (split_step(rows=[row(b"a")]), "split"),
        (split_step(before=Progress(copy=1)), "split"),
        (split_step(Progress(copy=1, key=b"k", revision=10)), "split"),
        (split_step(num_shards=0), "split.shard_count"),
        (split_step(num_shards=4), "split.shard_count"),
        (split_step(num_shards=6), "split.shard_count"),
        (split_step(Progress(copy=1, whole=True, revision=9)), "split.revision"),
        (split_step(split=ShardSplit(revision=11, shard_count=6, child_revision=1 << 63)), "split.revision"),
    ],
)
def test_an_impossible_split_is_refused(bad, field):
    assert check_step(bad).field == field
