"""Reads settings from flags, environment variables, a TOML file and defaults, in this order of precedence.

The setting `listen` of service `storage` is the flag `--listen`, the variable `FLOTTA_STORAGE_LISTEN`, and the key
`listen` of the file. Some settings accept further variables, such as those of KvDB. An invalid setting fails startup
with exit code 2 and one sentence. For a single wrong value it names the key, the source of the value, and what is
allowed. An address or file that cannot be used is found later, and gives exit code 1 (`run.py`).
"""

from __future__ import annotations

import argparse
import difflib
import io
import json
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar, get_args

from flotta_cluster.times import format_duration
from pydantic import SecretStr, ValidationError
from pydantic.fields import FieldInfo

from flotta_runtime import library_errors
from flotta_runtime.config.flag_actions import StoreOnce, SwitchOnce
from flotta_runtime.config.setting_types import DURATION, SIZE
from flotta_runtime.config.sizes import size_text
from flotta_runtime.config.texts import read_toml
from flotta_runtime.config.timers import settable_fields, timer_names, timers_of_tests
from flotta_runtime.release import release

if TYPE_CHECKING:
    from flotta_runtime.config.settings import Settings

MASK = "**********"
_ESSENTIAL = ("node_id", "advertise", "listen", "coordinators", "peers", "tls_", "internal_token")
_FLAG = re.compile(r"--[a-z-]{1,40}")  # any other word may be a secret


class SettingsError(Exception):
    """A setting is invalid. The text is one sentence for the operator, and may quote the value."""

    def __init__(self, text: str, setting: str = "") -> None:
        super().__init__(text)
        self.setting = setting  # empty: the error is not about a single one


@dataclass(slots=True)
class Sources:
    """Values by field name from each source, and the names of the sources."""

    flags: dict[str, Any] = field(default_factory=dict)
    environ: dict[str, Any] = field(default_factory=dict)
    environ_names: dict[str, str] = field(default_factory=dict)
    file: dict[str, Any] = field(default_factory=dict)
    file_path: str = ""
    file_origins: dict[str, str] = field(default_factory=dict)  # for values that a supervisor adds to the file's
    timers_of_tests: dict[str, str] = field(default_factory=dict)
    print_config: bool = False

    def merged(self) -> dict[str, Any]:
        """For each field the value from the source with the highest precedence."""
        return {**self.file, **self.environ, **self.flags}

    def origin(self, name: str) -> str:
        """The source of a field's value, in words."""
        if name in self.flags:
            return f"flag {flag(name)}"
        if name in self.environ:
            return f"environment variable {self.environ_names[name]}"
        if name in self.file:
            return self.file_origins.get(name, self.file_path)
        return "default"


def flag(name: str) -> str:
    return "--" + name.replace("_", "-")


def variables(cls: type[Settings], name: str) -> tuple[str, ...]:
    """The environment variables of a field, in order of precedence."""
    extra = cls.model_fields[name].json_schema_extra
    more = extra.get("env", []) if isinstance(extra, dict) else []
    return (f"FLOTTA_{cls.service.upper()}_{name.upper()}", *(str(v) for v in (more if isinstance(more, list) else [])))


def gather(
    cls: type[Settings], argv: Sequence[str], environ: Mapping[str, str], *, skips_unknown: bool = False
) -> Sources:
    """Reads flags, environment, and the file that `--config` or FLOTTA_<SERVICE>_CONFIG names."""
    parser = _parser(cls)
    parsed = vars(parser.parse_known_args(list(argv))[0] if skips_unknown else parser.parse_args(list(argv)))
    config = parsed.pop("config") or environ.get(f"FLOTTA_{cls.service.upper()}_CONFIG")
    sources = Sources(timers_of_tests=timers_of_tests(cls, environ), print_config=parsed.pop("print_config"))
    sources.flags = {name: value for name, value in parsed.items() if value is not None}
    for name in cls.model_fields:
        for variable in variables(cls, name):
            if variable in environ:
                sources.environ[name] = environ[variable]
                sources.environ_names[name] = variable
                break
    if config:
        sources.file_path = str(config)
        sources.file = _read_file(cls, Path(config))
    return sources


def _read_file(cls: type[Settings], path: Path) -> dict[str, Any]:
    try:
        content = read_toml(path)
    except OSError as error:
        raise SettingsError(f"the config file {path} cannot be read: {error.strerror or error}") from error
    except ValueError as error:
        raise SettingsError(f"the config file {path} is not valid TOML: {error}") from error
    require_known(cls, content, path)
    return content


def require_known(cls: type[Settings], keys: Iterable[str], path: Path) -> None:
    for key in keys:
        if key not in cls.model_fields:
            known = sorted(settable_fields(cls))
            near = difflib.get_close_matches(key, known, n=1)
            hint = f"; did you mean {near[0]!r}?" if near else f"; the keys are {', '.join(known)}"
            raise SettingsError(f"{path}: unknown key {key!r}{hint}", key)


class _Parser(argparse.ArgumentParser):
    """An argument parser that raises SettingsError instead of exiting, and prints its help as UTF-8."""

    def error(self, message: str) -> NoReturn:
        raise SettingsError(f"{message} (see --help)")

    def print_help(self, file: Any = None) -> None:
        _write_utf8(self.format_help())


def _parser(cls: type[Settings]) -> argparse.ArgumentParser:
    parser = _Parser(
        prog=f"flotta-{cls.service}",
        description=(cls.__doc__ or "").strip().split("\n")[0],
        epilog="Precedence: flags, then environment variables, then the config file, then defaults.",
        allow_abbrev=False,
    )
    parser.add_argument("--version", action="version", version=f"{parser.prog} {release() or 'of unknown release'}")
    parser.add_argument(
        "--config",
        action=StoreOnce,
        metavar="FILE",
        help="TOML file with settings; keys are the flag names, with _ instead of -",
    )
    parser.add_argument("--print-config", action="store_true", help="print the effective settings and exit")
    for name in (
        cls.model_fields.keys() - settable_fields(cls).keys()
    ):  # so that `validate` can say why they are refused
        parser.add_argument(flag(name), dest=name, help=argparse.SUPPRESS)
    for name, info in settable_fields(cls).items():
        text = f"{info.description or ''} [{default_text(info)}; {', '.join(variables(cls, name))}]".replace("%", "%%")
        if info.annotation is bool:
            parser.add_argument(flag(name), dest=name, action=SwitchOnce, default=None, help=text)
        else:
            parser.add_argument(
                flag(name), dest=name, action=StoreOnce, metavar=_metavar(info), default=None, help=text
            )
    return parser


def _metavar(info: FieldInfo) -> str:
    if DURATION in info.metadata:
        return "TIME"
    if info.annotation is int:
        return "N"
    choices = get_args(info.annotation)
    if choices and all(isinstance(choice, str) for choice in choices):
        return "|".join(choices)
    return "VALUE"


def default_text(info: FieldInfo) -> str:
    if info.is_required():
        return "required"
    if isinstance(info.json_schema_extra, dict) and "chosen" in info.json_schema_extra:
        chosen = str(info.json_schema_extra["chosen"])
        return chosen if chosen.startswith("required") else f"default: {chosen}"
    value = info.get_default(call_default_factory=True, validated_data={})
    if value is None or value == () or value == "":
        return "default: unset"
    if SIZE in info.metadata:
        return f"default: {size_text(value)}"
    return f"default: {format_duration(value) if DURATION in info.metadata else plain(value)}"


def plain(value: object) -> str:
    """A value as it would be written on the command line; secrets are masked."""
    if isinstance(value, SecretStr):
        return MASK
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple):
        return ",".join("=".join(map(str, item)) if isinstance(item, tuple) else str(item) for item in value)
    return str(value)


def explain(error: ValidationError, sources: Sources) -> str:
    """The first error as one sentence: key, problem, source of the value."""
    first = error.errors(include_url=False)[0]
    problem = library_errors.validator_problem(first["msg"])
    problem = problem[:1].lower() + problem[1:] if first["type"] != "value_error" else problem
    if not first["loc"]:
        return problem
    name = str(first["loc"][0])
    if first["type"].startswith("int_") and name.endswith("_ms"):
        problem = "input should be a valid integer, the number of milliseconds"
    if first["type"] == "missing":
        return f"{name} is required; set it with {flag(name)}"
    if first["type"] == "too_short":
        return f"{name} is empty: set at least 1 value, or omit it (from {sources.origin(name)})"
    shown = ""
    if (
        first["type"] != "value_error"
        and not isinstance(first["input"], SecretStr)
        and "token" not in name
        and "key" not in name
    ):
        shown = f", not {first['input']!r}"
    return f"{name}: {problem}{shown} (from {sources.origin(name)})"


def render_config(settings: Settings, sources: Sources) -> str:
    """The effective settings as TOML, each with its source. Unset values and secrets are comments."""
    lines = []
    for name, info in settable_fields(type(settings)).items():
        value = getattr(settings, name)
        comment = f"  # {sources.origin(name)}"
        if value is None:
            lines.append(f"# {name} is unset")
        elif isinstance(value, SecretStr):
            lines.append(f"# {name} = {json.dumps(MASK)}{comment}")
        elif DURATION in info.metadata:
            lines.append(f'{name} = "{format_duration(value)}"{comment}')
        elif isinstance(value, bool | int):
            lines.append(f"{name} = {plain(value)}{comment}")
        else:
            lines.append(f"{name} = {json.dumps(plain(value), ensure_ascii=False)}{comment}")
    return "\n".join(lines) + "\n"


S = TypeVar("S", bound="Settings")


def load_settings(cls: type[S], argv: Sequence[str], environ: Mapping[str, str] | None = None) -> S:
    """Raises SettingsError."""
    return _load(cls, argv, os.environ if environ is None else environ)[0]


def parse_args(
    cls: type[S], argv: Sequence[str] | None = None, on_invalid: Callable[[S, list[str]], None] | None = None
) -> S:
    """Like `load_settings`, for a main program: an invalid setting ends it with code 2 and a sentence on stderr.
    `--help`, `--version` and `--print-config` print and end it with code 0. If the process would be valid without some
    settings, `on_invalid` gets the others, and the names of those."""
    argv = sys.argv[1:] if argv is None else argv
    try:
        settings, sources = _load(cls, argv, os.environ)
    except SettingsError as error:
        sys.stderr.write(f"flotta-{cls.service}: {error}\n")
        if on_invalid is not None and (salvaged := _salvage(cls, argv, os.environ)) is not None:
            on_invalid(*salvaged)
        raise SystemExit(2) from error
    if sources.print_config:
        _write_utf8(render_config(settings, sources))
    try:
        settings.check_exposure()
    except ValueError as error:
        sys.stderr.write(f"flotta-{cls.service}: {error}\n")
        raise SystemExit(2) from error
    if sources.print_config:
        raise SystemExit(0)
    return settings


def _salvage(cls: type[S], argv: Sequence[str], environ: Mapping[str, str]) -> tuple[S, list[str]] | None:
    """The settings without unknown flags and invalid values, and the names of those. None if that does not help, or if
    the process could no longer identify itself or connect as configured."""
    try:
        _, unknown = _parser(cls).parse_known_args(list(argv))
        sources = gather(cls, argv, environ, skips_unknown=True)
    except SettingsError:
        return None
    flags = [word for word in (word.partition("=")[0] for word in unknown) if _FLAG.fullmatch(word)]
    essential = [flag(name) for name in cls.model_fields if name.startswith(_ESSENTIAL)]
    if any(difflib.get_close_matches(word, essential, cutoff=0.7) for word in flags):
        return None
    values = _values(cls, sources)
    invalid = _given_timers(cls, sources)
    while not sources.print_config:
        try:
            return cls(**values), [*invalid, *flags]
        except ValidationError as error:
            name = "".join(map(str, error.errors()[0]["loc"][:1]))
        if name not in values or name.startswith(_ESSENTIAL):
            break
        invalid.append(name)
        del values[name]
    return None


def _write_utf8(text: str) -> None:
    """TOML is UTF-8 whatever the locale. Bytes of paths that the locale could not decode are written back unchanged."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")
    sys.stdout.write(text)


def _load(cls: type[S], argv: Sequence[str], environ: Mapping[str, str]) -> tuple[S, Sources]:
    sources = gather(cls, argv, environ)
    return validate(cls, sources), sources


def _values(cls: type[Settings], sources: Sources) -> dict[str, Any]:
    """Durations become text, so that a number in a TOML file needs a unit like one in a flag."""
    given = {name: value for name, value in sources.merged().items() if name not in timer_names(cls)}
    values = cls.host_defaults() | given | sources.timers_of_tests
    for name, info in cls.model_fields.items():
        if name in values and DURATION in info.metadata:
            values[name] = str(values[name])
    return values


def _given_timers(cls: type[Settings], sources: Sources) -> list[str]:
    return [name for name in timer_names(cls) if name in sources.merged()]


def validate(cls: type[S], sources: Sources) -> S:
    """Raises SettingsError."""
    if timers := _given_timers(cls, sources):
        name, *others = timers
        fixed = cls.model_fields[name].default
        also = f", and also {', '.join(others)}" if others else ""
        text = f"{name} is no longer a setting, and is always {fixed}: remove it (from {sources.origin(name)}){also}"
        raise SettingsError(text, name)
    try:
        return cls(**_values(cls, sources))
    except ValidationError as error:
        setting = "".join(map(str, error.errors()[0]["loc"][:1]))
        raise SettingsError(explain(error, sources), setting) from error
