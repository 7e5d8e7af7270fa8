"""Every stored format that the previous release lacks says how it behaves while an upgrade is held."""

from __future__ import annotations

from flotta_cluster.features import FLOOR, Feature

from tests.releases.stored_formats import LATER, READABLE, elements, later_elements, released_elements


def test_new_stored_element_names_its_feature():
    unlisted = sorted(elements() - released_elements() - later_elements().keys())
    assert not unlisted, f"add a line for each to {LATER}, which explains how"


def test_listed_elements_exist_and_have_a_later_level():
    assert not later_elements().keys() - (elements() - released_elements())
    features = {Feature[text] for text in later_elements().values() if not text.startswith(READABLE)}
    assert all(feature.level > FLOOR for feature in features)
