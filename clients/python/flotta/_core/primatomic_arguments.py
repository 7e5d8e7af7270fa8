"""Checks the arguments of Primatomic's client by the rules of `flotta._core.arguments`.

The rules belong to fields of Primatomic's messages, so a new call with the same fields needs no new rule. A field
without a rule is not checked. Errors name the argument of the call.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX

from flotta._core import arguments
from flotta._core.key_ranges import checked_limit, checked_prefix
from flotta.errors import InvalidArgumentError
from flotta.primatomic_errors import InvalidArgument, primatomic_error

_NAMES: Final = {"value": "value_bytes", "expected": "expected_value", "newValue": "new_value"}
"""Names of arguments, where they differ from the names of the fields."""
_RULES: Final[Mapping[str, Callable[[str, Any], Any]]] = {
    **dict.fromkeys(("namespace", "key"), arguments.name),
    **dict.fromkeys(("value", "expected", "newValue", "data"), lambda name, given: arguments.value(given, name)),
    **dict.fromkeys(("offset", "size_bytes", "length"), arguments.size),
    "prefix": lambda name, given: arguments.name(name, checked_prefix(given)),
    "limit": lambda _, given: checked_limit(given),
    "ttl_ms": arguments.duration_ms,
    "timeout_ms": arguments.wait_ms,
    "on_lost": arguments.callback,
}
_MAY_BE_NONE: Final = frozenset({"length", "limit", "ttl_ms", "timeout_ms", "on_lost"})


def checked(**fields: Any) -> dict[str, Any]:
    """The fields with their values as messages take them. InvalidArgument names the argument that is wrong."""
    try:
        checked_fields = {name: _checked(name, given) for name, given in fields.items()}
    except InvalidArgumentError as error:
        raise primatomic_error(error) from error
    # A gateway refuses a message that is far too large without reading it, so it could not name the field.
    sizes = {_NAMES.get(name, name): len(value) for name, value in checked_fields.items() if isinstance(value, bytes)}
    if (size := sum(sizes.values())) > VALUE_BYTES_MAX:
        raise InvalidArgument(f"{' and '.join(sizes)}: {size} bytes; the limit is {VALUE_BYTES_MAX}")
    return checked_fields


def _checked(name: str, given: Any) -> Any:
    if isinstance(given, dict):  # a nested message
        return checked(**given)
    rule = _RULES.get(name)
    if rule is None or (given is None and name in _MAY_BE_NONE):
        return given
    return rule(_NAMES.get(name, name), given)
