"""The lists of what is kept for the previous release name only things that exist."""

import importlib
import pkgutil

import flotta_proto.flotta
import pytest
from flotta_cluster.previous_release import READ_FIELDS, SERVED_METHODS, SET_FIELDS


@pytest.fixture(scope="module")
def pool():
    for module in pkgutil.iter_modules(flotta_proto.flotta.__path__, "flotta_proto.flotta."):
        importlib.import_module(module.name)
    return flotta_proto.POOL


def test_listed_methods_exist(pool):
    assert [pool.FindMethodByName(name).full_name for name in SERVED_METHODS] == list(SERVED_METHODS)


def test_listed_fields_exist(pool):
    names = [*SET_FIELDS, *READ_FIELDS]
    assert [pool.FindFieldByName(name).full_name for name in names] == names
