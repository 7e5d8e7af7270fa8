"""No field in proto/ has another number or type than in a release, and no number is used again."""

import pytest

from tests.releases.recording.release_log import recorded_files
from tests.releases.recording.release_protos import SUFFIX, changed_fields, current_fields, read_fields


@pytest.mark.parametrize("path", recorded_files(SUFFIX))
def test_released_fields_keep_their_numbers(path):
    released = read_fields(path)
    current = current_fields()
    assert released.keys() & current.keys()
    assert list(changed_fields(released, current)) == []


@pytest.mark.parametrize(
    ("current", "changed"),
    [
        ({"key": [1, "bytes"], "added": [2, "bool"]}, []),
        ({}, []),
        ({"key": [2, "bytes"]}, ["Put.key"]),
        ({"key": [1, "repeated bytes"]}, ["Put.key"]),
        ({"other": [1, "bytes"]}, ["Put.key"]),
    ],
)
def test_only_additions_and_deletions_pass(current, changed):
    assert list(changed_fields({"Put": {"key": [1, "bytes"]}}, {"Put": current})) == changed
