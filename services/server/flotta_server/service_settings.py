"""Builds the config file and environment of each service.

In order of precedence: what the supervisor manages, the environment, `settings.toml`, the supervisor's defaults.

Invariant: secrets reach a service only through private files.
"""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from flotta_admin.settings import OWN_MACHINE, AdminSettings
from flotta_backup.stores.places import in_s3
from flotta_cluster.server_names import coordinator_id_of, node_id_of
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.addresses import split_address
from flotta_runtime.config.settings import GrpcSettings, TokenSettings
from flotta_runtime.config.settings_load import (
    SettingsError,
    Sources,
    gather,
    require_known,
    validate,
    variables,
)
from flotta_runtime.config.texts import read_toml
from flotta_runtime.errors import StartupError
from flotta_storage.settings import StorageSettings

from flotta_server.data_directory import DataDirectory, write
from flotta_server.records import Keyring, Machine

SERVICES: Final[Mapping[str, type[TokenSettings]]] = {
    "coordinator": CoordinatorSettings,
    "storage": StorageSettings,
    "gateway": GatewaySettings,
    "admin": AdminSettings,
}
"""The services and their settings, in the order of their start."""
ARCHIVE_FOLDER: Final = "archive"
HISTORY_DISK_BYTES: Final = "16GiB"
PRIVATE_IPV6: Final = "fc00::/7"
S3_KEY_SETTINGS: Final = ("s3_access_key_id", "s3_secret_access_key", "s3_session_token")

Values = dict[str, Any]


class InvalidSetting(StartupError):
    """The refusal of a setting. Its text may quote a misplaced secret. `summary` does not."""

    def __init__(self, service: str, error: SettingsError) -> None:
        super().__init__(f"[{service}] {error}")
        self.summary = f"[{service}] {error.setting or 'a setting'} is invalid or unknown"


class ServiceSettings:
    """The settings of the four services. It reads `settings_file` once, so that a half-finished edit cannot keep a
    crashed service from restarting."""

    def __init__(
        self, directory: DataDirectory, settings_file: Path, environ: Mapping[str, str], own_ips: Sequence[str]
    ) -> None:
        self._directory = directory
        self._settings_file = settings_file
        self._tables = _read_tables(settings_file)
        self._environ = environ
        self._own_ips = own_ips

    def write(self, machine: Machine, keyring: Keyring) -> None:
        for service in SERVICES:
            write(self._directory.service_config(service), self._config(service, machine, keyring).encode())

    def arguments(self, service: str) -> list[str]:
        return ["--config", str(self._directory.service_config(service))]

    def environment(self, service: str, machine: Machine, keyring: Keyring) -> dict[str, str]:
        """A service's environment, without variables that would override managed settings. The command line uses some
        of the same names."""
        settings = SERVICES[service]
        managed = self._managed(service, machine, keyring).keys() & settings.model_fields.keys()
        dropped = {variable for name in managed for variable in variables(settings, name)}
        dropped.add(f"FLOTTA_{service.upper()}_CONFIG")
        inherited = {name: value for name, value in self._environ.items() if name not in dropped}
        return inherited | {"PYTHONSAFEPATH": "1"}  # `python -m` would import from the current directory

    def load(self, machine: Machine, keyring: Keyring) -> dict[str, TokenSettings]:
        """Validates the settings as the services will."""
        return {service: self._validate(service, machine, keyring)[0] for service in SERVICES}

    def load_with_sources(self, machine: Machine, keyring: Keyring) -> dict[str, tuple[TokenSettings, Sources]]:
        return {service: self._validate(service, machine, keyring) for service in SERVICES}

    def load_written(self, machine: Machine, keyring: Keyring) -> dict[str, TokenSettings]:
        """The settings of the running services. They may come from an earlier `settings.toml`."""
        loaded = {}
        for service, cls in SERVICES.items():
            try:
                sources = gather(cls, self.arguments(service), self.environment(service, machine, keyring))
                loaded[service] = validate(cls, sources)
            except SettingsError as error:
                raise InvalidSetting(service, error) from error
        return loaded

    def _config(self, service: str, machine: Machine, keyring: Keyring) -> str:
        managed = self._managed(service, machine, keyring)
        chosen = self._tables.get(service, {})
        if conflicts := sorted(chosen.keys() & managed.keys()):
            raise StartupError(f"{self._settings_file}: [{service}] {conflicts[0]} is set by `flotta server`")
        values = self._defaults(service, machine) | chosen | managed
        lines = [f"# Generated. Put your settings into {self._settings_file.name} in the data directory.\n"]
        lines += [f"{_toml(key)} = {_toml(value)}\n" for key, value in values.items() if value is not None]
        return "".join(lines)

    def _validate(self, service: str, machine: Machine, keyring: Keyring) -> tuple[TokenSettings, Sources]:
        cls = SERVICES[service]
        chosen = self._tables.get(service, {})
        try:
            config = tomllib.loads(self._config(service, machine, keyring))
        except tomllib.TOMLDecodeError as error:
            reason = "a value is infinite, is not a number, or has a control character"
            raise StartupError(f"{self._settings_file}: in [{service}], {reason}") from error
        try:
            require_known(cls, chosen, self._settings_file)
            sources = gather(cls, (), self.environment(service, machine, keyring))
            sources.file = config
            sources.file_path = str(self._settings_file)
            sources.file_origins = dict.fromkeys(sources.file.keys() - chosen.keys(), "flotta server")
            return validate(cls, sources), sources
        except SettingsError as error:
            raise InvalidSetting(service, error) from error

    def _managed(self, service: str, machine: Machine, keyring: Keyring) -> Values:
        """The settings that users cannot change. None keeps a setting at its default."""
        directory = self._directory
        tls = directory.tls_files(machine)
        address = machine.address(getattr(machine.ports, service))
        other = keyring.upcoming or keyring.previous
        values: Values = {
            "tls_cert_file": tls.cert_file,
            "tls_key_file": tls.key_file,
            "tls_ca_file": tls.ca_file,
            "tls_client_ca_file": None,
            "tls_server_name": None,
            "tls_mode": None,
            "internal_token": keyring.current.internal_token,
            "internal_token_file": None,
            "internal_token_also": other.internal_token if other and service != "admin" else None,
            "internal_token_also_file": None,
            "metrics_token": keyring.current.metrics_token,
            "metrics_token_file": None,
        }
        if service == "coordinator":
            node_id = coordinator_id_of(machine.name)
            return values | {
                "node_id": node_id,
                "peers": f"{node_id}={address}",
                "data_dir": directory.coordinator,
                "auto_grow": True,
                "join": machine.coordinators if machine.cluster_id else None,  # without it, it founds a cluster
            }
        values |= {"advertise": address, "coordinators": machine.coordinators}
        if machine.zone and service in ("storage", "gateway"):
            values["zone"] = machine.zone
        if service == "storage":
            values |= {"node_id": node_id_of(machine.name), "machine": machine.host, "data_dir": directory.storage}
        if service == "admin":
            values |= {
                "machine": machine.name,
                "moved_ms": directory.moved_ms(),
                "rolled_back_ms": directory.rolled_back_ms(),
                "api_key": None,
                "api_key_file": directory.admin_key,
                "api_key_also_file": directory.second_admin_key,
                "keyring_version": keyring.version,
                **_archive_settings(machine),
            }
        return values

    def _defaults(self, service: str, machine: Machine) -> Values:
        values: Values = {"listen": machine.listen_address(getattr(machine.ports, service))}
        if service == "storage" and machine.archive:
            values["history_disk_bytes"] = HISTORY_DISK_BYTES
        if service in ("coordinator", "gateway"):
            values["tls_credential_ca_file"] = self._directory.tls_files(machine).ca_file
        if service != "admin":
            values["http_tls"] = False  # so that the service does not warn about the default
        else:
            values["archive_must_exist"] = True
            values["backup_dir"] = self._directory.backups
            private = AdminSettings.model_fields["allowed_ips"].default
            # The command line connects to the machine's host, whose address may change, or belong to a NAT.
            values["allowed_ips"] = (*private, PRIVATE_IPV6, OWN_MACHINE, *self._own_ips)
            values |= self._stored_s3_settings(machine)
        return values

    def _stored_s3_settings(self, machine: Machine) -> Values:
        stored = machine.archive.s3_settings if machine.archive else {}
        given = [*self._tables.get("admin", {}), *s3_settings_in(self._environ)]
        return kept_s3_settings(stored, given)


def listen_addresses(service: TokenSettings) -> tuple[str, ...]:
    """The address of its API, and that of its probes and metrics if it has another one."""
    assert isinstance(service, GrpcSettings | AdminSettings)
    if isinstance(service, AdminSettings):
        return (service.listen,)
    return service.listen, service.http_address(split_address(service.listen)[1])


def kept_s3_settings(stored: Mapping[str, str], given: Iterable[str]) -> dict[str, str]:
    """The stored S3 settings that still apply. A key among the `given` settings replaces all parts of the stored
    one."""
    has_key = any(name.startswith(S3_KEY_SETTINGS) for name in given)
    return {name: value for name, value in stored.items() if not (has_key and name.startswith(S3_KEY_SETTINGS))}


def s3_settings_in(environ: Mapping[str, str]) -> dict[str, str]:
    return {
        name: environ[variable]
        for name in AdminSettings.model_fields
        for variable in reversed(variables(AdminSettings, name))
        if name.startswith("s3_") and environ.get(variable)
    }


def _archive_settings(machine: Machine) -> Values:
    if machine.archive is None:
        return {"archive": None}
    if in_s3(machine.archive.location):
        return {"archive": machine.archive.location}
    return {"archive": ARCHIVE_FOLDER, "backup_dir": machine.archive.location}


def _toml(value: object) -> str:
    """The value in TOML, which has the same strings, numbers, booleans and arrays as JSON."""
    return json.dumps(value, ensure_ascii=False, default=str)


def _read_tables(path: Path) -> dict[str, Values]:
    try:
        tables = read_toml(path)
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise StartupError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise StartupError(f"{path} is not valid TOML: {error}") from error
    for name, table in tables.items():
        if name not in SERVICES or not isinstance(table, dict):
            raise StartupError(f"{path}: {name!r} is not one of the tables [{'], ['.join(SERVICES)}]")
        for key, value in table.items():
            if _has_table(value):
                raise StartupError(f"{path}: [{name}] {key} must be a value, not a table")
    return tables


def _has_table(value: object) -> bool:
    return isinstance(value, dict) or (isinstance(value, list) and any(map(_has_table, value)))
