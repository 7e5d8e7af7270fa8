"""The `CACHE_TYPE` for Flask-Caching. docs/how-to/frameworks/flask.md has the settings.

This is a module of its own because Flask-Caching 2.5 passes no settings to a path that contains "cachelib".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from flotta import InvalidArgumentError
from flotta.contrib._tables import refuse_tenant_options, warn_of_unknown_options
from flotta.contrib.cachelib import FlottaCache

__all__ = ["create_cache"]

_OPTIONS_OF_FLASK_CACHING = ("default_timeout", "ignore_delete_many_errors")


def create_cache(
    app: object, config: Mapping[str, Any], args: Sequence[object], options: Mapping[str, Any]
) -> FlottaCache:
    """Flask-Caching calls it. It reads `CACHE_FLOTTA_URL`, `CACHE_KEY_PREFIX` and `CACHE_DEFAULT_TIMEOUT`."""
    url = config.get("CACHE_FLOTTA_URL")
    if not url:
        raise InvalidArgumentError("CACHE_FLOTTA_URL is not set; give it a URL such as flotta://localhost:7000/cache")
    if args:
        raise InvalidArgumentError("CACHE_ARGS is not supported; remove it, and set CACHE_FLOTTA_URL")
    refuse_tenant_options("the cache's settings", config, ["CACHE_REDIS_DB"])
    refuse_tenant_options("CACHE_OPTIONS", options)
    warn_of_unknown_options("CACHE_OPTIONS", options, *_OPTIONS_OF_FLASK_CACHING)
    return FlottaCache(url, options["default_timeout"], key_prefix=config["CACHE_KEY_PREFIX"])
