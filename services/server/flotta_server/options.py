"""The flags of `flotta server`, and what they mean for a new or an existing machine."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flotta_backup.stores.places import in_s3, parse_s3
from flotta_cluster.server_names import name_for_host
from flotta_coordinator.core.checks import ZONE_CHARS_MAX
from flotta_runtime import path_checks
from flotta_runtime.config.addresses import join_address
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import LogFormat, LogLevel

from flotta_server.host_names import parse_extra_names, parse_host, parse_new_host
from flotta_server.records import Archive, CertificateFiles, JoinFile, Machine, Ports
from flotta_server.service_settings import kept_s3_settings, s3_settings_in

NO_ARCHIVE: Final = "off"


@dataclass(frozen=True, slots=True)
class Options:
    """The flags of one start. Those that were not given are None. Paths are absolute."""

    data: Path
    init: bool = False
    join: Path | None = None
    host: str | None = None
    extra_names: tuple[str, ...] = ()  # empty: the flag was not given
    port: int | None = None
    shards: int = 8
    archive: str | None = None
    own_certificate: CertificateFiles | None = None
    setup_only: bool = False
    hold_upgrade: bool = False
    moved: bool = False
    unsafe: bool = False
    zone: str | None = None
    log_level: LogLevel | None = None
    log_format: LogFormat | None = None


def new_machine(options: Options, join_file: JoinFile | None, environ: Mapping[str, str]) -> Machine:
    if options.host is None:
        raise StartupError("--host is required at the first start: the name at which others reach this machine")
    if join_file is not None:
        _check_certificate_source(options, has_ca=join_file.keyring.current.ca is not None)
    host = parse_new_host(options.host)
    ports = Ports.starting_at(options.port)
    archive = join_file.archive if join_file else None
    if options.archive is not None:
        archive = _parse_archive(options.archive, environ, archive)
    check_archive(archive)
    return Machine(
        name=name_for_host(host),
        host=host,
        ports=ports,
        shards=options.shards,
        cluster_id=join_file.cluster_id if join_file else None,
        coordinators=join_file.coordinators if join_file else (join_address(host, ports.coordinator),),
        archive=archive,
        own_certificate=options.own_certificate,
        zone=_parse_zone(options.zone or ""),
        extra_names=parse_extra_names(options.extra_names),
    )


def updated_machine(machine: Machine, options: Options, environ: Mapping[str, str]) -> Machine:
    """An existing machine with the changes that the flags ask for. A join file only adds addresses, for a machine that
    was down while all coordinators were replaced."""
    if options.host is not None and parse_host(options.host) != machine.host:
        raise StartupError(
            f"--host: {options.data} belongs to {machine.host}. Only a cluster of one machine can move, with --moved"
        )
    if options.port is not None and Ports.starting_at(options.port) != machine.ports:
        raise StartupError(f"--port: {options.data} was set up with other ports, which only --moved can change")
    changes: dict[str, object] = {}
    if options.join is not None and path_checks.exists(options.join):
        join_file = JoinFile.read(options.join)
        if join_file.cluster_id != machine.cluster_id:
            raise StartupError(f"{options.join} is from another cluster than the data in {options.data}")
        changes["coordinators"] = tuple(dict.fromkeys((*machine.coordinators, *join_file.coordinators)))
    if options.extra_names:
        changes["extra_names"] = parse_extra_names(options.extra_names)
    if options.own_certificate is not None:
        _check_certificate_source(options, has_ca=machine.own_certificate is None)
        changes["own_certificate"] = options.own_certificate
    if options.zone is not None:
        changes["zone"] = _parse_zone(options.zone)
    if options.archive is not None:
        archive = _parse_archive(options.archive, environ, machine.archive)
        if archive != machine.archive:
            check_archive(archive)
            changes["archive"] = archive
    return machine.model_copy(update=changes)


def _parse_zone(text: str) -> str:
    if len(text) > ZONE_CHARS_MAX or not text.isprintable():
        raise StartupError(f"--zone must be printable text of at most {ZONE_CHARS_MAX} characters")
    return text


def _check_certificate_source(options: Options, *, has_ca: bool) -> None:
    if has_ca and options.own_certificate is not None:
        raise StartupError("--tls-cert: this cluster issues its own certificates, so omit the --tls flags")
    if not has_ca and options.own_certificate is None:
        raise StartupError("this cluster has no CA of its own: pass --tls-cert, --tls-key and --tls-ca")


def _parse_archive(text: str, environ: Mapping[str, str], known: Archive | None) -> Archive | None:
    """The archive that `--archive` names. In the bucket of the `known` archive, S3 settings that the environment lacks
    are kept."""
    if text == NO_ARCHIVE:
        return None
    if in_s3(text):
        try:
            place = parse_s3(text)
        except ValueError as error:
            raise StartupError(f"--archive {error}") from error
        settings = s3_settings_in(environ)
        if known is not None and in_s3(known.location) and parse_s3(known.location).bucket == place.bucket:
            settings = kept_s3_settings(known.s3_settings, settings) | settings
        return Archive(location=str(place), s3_settings=settings)
    if not Path(text).is_absolute():
        raise StartupError(f"--archive must be an absolute path, s3://bucket/folder or `{NO_ARCHIVE}`")
    return Archive(location=str(Path(text)))


def check_archive(archive: Archive | None) -> None:
    """Requires a writable directory for the archive. It is not created, because that would hide a missing mount."""
    if archive is None or in_s3(archive.location):
        return
    if not (path_checks.is_dir(Path(archive.location)) and os.access(archive.location, os.W_OK | os.X_OK)):
        advice = "let this user write to it" if path_checks.is_dir(Path(archive.location)) else "mount it"
        raise StartupError(
            f"the archive's directory {archive.location} is missing or not writable: {advice}, or change --archive"
        )
