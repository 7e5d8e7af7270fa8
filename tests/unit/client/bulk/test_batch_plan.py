"""How the keys of a bulk write are divided into batches and waves."""

import pytest
from flotta import DuplicateError, ErrorReason, InvalidArgumentError, PreconditionFailedError, UnavailableError
from flotta._core.batch_plan import WAVE_BATCHES_MAX, WAVE_BYTES_MAX, BatchLimits, BatchQueue, Layout, concerns_rows
from flotta_cluster.hashing import table_key_hash

KEYS = [b"{%d}:\xff%d" % (number % 50, number) for number in range(500)]


def waves_of(queue):
    waves = []
    while queue:
        waves.append(queue.take_wave())
    return waves


@pytest.mark.parametrize("layout", [Layout(), Layout("t1", 3), Layout("g1", 8), Layout("default", 40)])
@pytest.mark.parametrize("limits", [BatchLimits(), BatchLimits(rows=7), BatchLimits(size=50), BatchLimits(size=1)])
def test_each_key_is_in_one_batch_of_its_shard(layout, limits):
    waves = waves_of(BatchQueue(KEYS, len, limits, layout))
    batches = [batch.keys for wave in waves for batch in wave]
    assert sorted(key for keys in batches for key in keys) == sorted(KEYS)
    assert max(map(len, waves)) <= WAVE_BATCHES_MAX
    for keys in batches:
        assert len({table_key_hash(layout.table_id, key) % layout.shards for key in keys}) == 1
        assert len(keys) <= limits.rows
        assert len(keys) == 1 or sum(map(len, keys)) <= limits.size


def test_wave_spreads_over_the_shards():
    wave = BatchQueue(KEYS, len, BatchLimits(rows=5), Layout("t1", 4)).take_wave(4)
    assert {table_key_hash("t1", batch.keys[0]) % 4 for batch in wave} == {0, 1, 2, 3}


def test_wave_has_bounded_bytes_but_at_least_one_batch():
    sizes = {b"a": WAVE_BYTES_MAX + 1, b"b": WAVE_BYTES_MAX // 2, b"c": WAVE_BYTES_MAX // 2, b"d": 1}
    waves = waves_of(BatchQueue(list(sizes), sizes.get, BatchLimits(), Layout()))
    assert [[batch.keys for batch in wave] for wave in waves] == [[[b"a"]], [[b"b"], [b"c"]], [[b"d"]]]


def test_wave_has_bounded_rows():
    keys = [b"%d" % number for number in range(20_000)]
    waves = waves_of(BatchQueue(keys, len, BatchLimits(rows=6_000), Layout()))
    assert [[len(batch.keys) for batch in wave] for wave in waves] == [[6_000, 6_000], [6_000, 2_000]]


def test_misplaced_batch_passes_its_id_on_and_regroups_the_unsent_keys():
    queue = BatchQueue(KEYS, len, BatchLimits(rows=100), Layout())
    (first,) = queue.take_wave(1)
    layout = Layout("t1", 2)
    queue.regroup(first.keys, layout, "id")
    batches = [batch for wave in waves_of(queue) for batch in wave]
    assert all(layout.is_one_shard(batch.keys) for batch in batches)
    assert sorted(key for batch in batches if batch.request_id == "id" for key in batch.keys) == sorted(first.keys)
    assert sorted(key for batch in batches if not batch.request_id for key in batch.keys) == sorted(KEYS[100:])


@pytest.mark.parametrize(
    ("error", "of_one", "of_two"),
    [
        (InvalidArgumentError("no"), True, True),
        (DuplicateError("no", index="by_email"), True, True),
        (PreconditionFailedError("no", reason=ErrorReason.TRANSACTION_TOO_LARGE), True, True),
        (PreconditionFailedError("from 0.10.0"), False, True),
        (PreconditionFailedError("no", reason=ErrorReason.READ_ONLY), False, False),
        (UnavailableError("no"), False, False),
    ],
)
def test_which_errors_concern_rows(error, of_one, of_two):
    assert (concerns_rows(error, 1), concerns_rows(error, 2)) == (of_one, of_two)
