"""Notices reads in which a `default_factory` supplies a field that the stored value lacks. Pure.

The factories are wrapped in a copy of the type's schema, so a value that has all its fields runs none of this code.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from pydantic_core import CoreConfig, SchemaValidator

_CONSTANT_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)
_FIRST_CALLS: Final = 16
_CALLS_PER_SAMPLE: Final = 256


class FactoryWatch:
    """Most factories give a constant. So only their first calls count as suspect, and then a sample."""

    def __init__(self, schema: Any) -> None:
        self.suspect_calls = 0
        self._calls: list[int] = []  # of each factory
        self._schema = self._watched(schema)

    @property
    def has_factories(self) -> bool:
        return bool(self._calls)

    def build_validator(self, config: CoreConfig) -> SchemaValidator:
        build: Callable[..., SchemaValidator] = SchemaValidator
        if not self._can_rebuild_models():
            return build(self._schema, config)
        try:
            return build(self._schema, config, _use_prebuilt=False)  # a model's own validator has the plain factories
        except TypeError:  # before pydantic 2.13, only the factories of dataclasses and TypedDicts can be watched
            return build(self._schema, config)

    def _can_rebuild_models(self) -> bool:
        """pydantic moves a type that is used twice out of its model, into the schema's definitions. Rebuilt from there,
        it would lose the model's settings, such as the encoding of bytes. Only a model brings its own."""
        return all(shared["type"] == "model" for shared in self._schema.get("definitions", ()))

    def suspect_all(self) -> None:
        """A factory has given different results, so the next calls all count."""
        self._calls[:] = [0] * len(self._calls)

    def _watched(self, part: Any) -> Any:
        """A copy of a schema, or of a part of it."""
        if type(part) in (list, tuple):
            return type(part)(map(self._watched, part))
        if type(part) is not dict:
            return part
        if not isinstance(part.get("type"), str):
            return {name: self._watched(member) for name, member in part.items()}
        if part.get("serialization_exclude"):  # no rewrite would store this field
            return part
        copy = part | {name: self._watched(part[name]) for name in part.keys() - {"default", "metadata"}}
        factory = part.get("default_factory")
        if factory is not None and factory not in _CONSTANT_FACTORIES:
            copy["default_factory"] = self._counted(factory)
        return copy

    def _counted(self, factory: Callable[..., Any]) -> Callable[..., Any]:
        place = len(self._calls)
        self._calls.append(0)

        def call(*validated_data: Any) -> Any:
            calls = self._calls[place]
            self._calls[place] = calls + 1
            if calls < _FIRST_CALLS or not calls % _CALLS_PER_SAMPLE:
                self.suspect_calls += 1
            return factory(*validated_data)

        return call
