"""The commands that only read a data directory: `flotta server check` and `flotta server settings`."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

from flotta.local_cluster import LocalClusterError, look
from flotta_runtime import path_checks
from flotta_runtime.config.settings import Settings, TokenSettings
from flotta_runtime.config.settings_load import Sources, plain, render_config
from flotta_runtime.config.timers import settable_fields
from flotta_runtime.errors import StartupError

from flotta_server import held_upgrade, local_checks
from flotta_server.data_directory import DataDirectory
from flotta_server.options import Options, new_machine, updated_machine
from flotta_server.records import Keyring, Machine
from flotta_server.service_settings import ServiceSettings
from flotta_server.start_check import Defect, StartCheck, check_first_start, check_start

EffectiveSettings = Mapping[str, tuple[Settings, Sources]]


async def check(data: Path, environ: Mapping[str, str], host: str | None = None, port: int | None = None) -> StartCheck:
    """Checks the next start. A first start needs a `host`, so that a disk that is not mounted does not pass as a new
    machine."""
    directory = DataDirectory(data)
    options = Options(data, host=host, port=port)
    if path_checks.exists(directory.root):
        directory.require_owner()  # root could read what the server cannot
    if not path_checks.exists(directory.machine):
        if host is None:
            raise StartupError(
                f"{data} has no Flotta server. If it had one, check that its disk is mounted. To check a new machine, "
                "give the --host that it will have"
            )
        return await check_first_start(directory, new_machine(options, None, environ), environ)
    if host is not None or port is not None:
        updated_machine(Machine.read(directory.machine), options, environ)  # refuses other ones, as a start does
    try:
        is_running = not look(data).missing
    except LocalClusterError as error:
        raise StartupError(str(error)) from error
    return await check_start(directory, environ, is_running=is_running)


def check_text(result: StartCheck) -> str:
    lines = [f"problem: {defect.error}" for defect in result.problems]
    lines += [f"warning: {defect.error}" for defect in result.warnings]
    lines.append("This machine cannot start." if result.problems else "This machine can start.")
    return "\n".join(lines)


def check_json(result: StartCheck) -> str:
    def listed(defects: Iterable[Defect]) -> list[dict[str, str]]:
        return [{"subject": defect.subject, "text": str(defect.error)} for defect in defects]

    answer = {
        "can_start": not result.problems,
        "problems": listed(result.problems),
        "warnings": listed(result.warnings),
    }
    return json.dumps(answer, indent=2)


async def effective_settings(data: Path, environ: Mapping[str, str]) -> EffectiveSettings:
    directory = DataDirectory(data)
    directory.require_machine()
    machine = Machine.read(directory.machine)
    settings = ServiceSettings(directory, directory.settings, environ, await local_checks.resolve(machine.host))
    effective = settings.load_with_sources(machine, Keyring.read(directory.keyring))
    for service, path in (("coordinator", directory.coordinator), ("storage", directory.storage)):
        if path in held_upgrade.held_directories(directory):
            effective[service] = _with_stored_hold(*effective[service], path)
    return effective


def _with_stored_hold(settings: TokenSettings, sources: Sources, path: Path) -> tuple[TokenSettings, Sources]:
    """The settings of a service whose directory has a hold, which no setting ends."""
    name = "hold_upgrade"
    sources.environ.pop(name, None)
    sources.file[name] = True
    sources.file_origins[name] = f"stored in {path} until `flotta upgrade finish`"
    return settings.model_copy(update={name: True}), sources


def settings_text(effective: EffectiveSettings) -> str:
    return "\n".join(f"[{service}]\n{render_config(*loaded)}" for service, loaded in effective.items()).rstrip()


def settings_json(effective: EffectiveSettings) -> str:
    services = {
        service: {
            name: {"value": _json_value(getattr(settings, name)), "source": sources.origin(name)}
            for name in settable_fields(type(settings))
        }
        for service, (settings, sources) in effective.items()
    }
    return json.dumps(services, indent=2)


def _json_value(value: object) -> object:
    """The value as JSON can hold it, with secrets masked."""
    return value if value is None or isinstance(value, int) else plain(value)
