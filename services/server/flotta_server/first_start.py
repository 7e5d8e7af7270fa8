"""The first start, with `--init` or `--join`: makes an empty directory a machine's, and founds a cluster.

Invariants:
- All checks use a staging directory. One rename then commits the machine file, and no service runs before that.
- A founder records its cluster's id only after the shards exist and `anonymous` has lost its permissions. Until then it
  has no gateway and no join file, and each start repeats these steps.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import aclosing
from typing import Final

from flotta_cluster.errors import ServiceError
from flotta_cluster.server_names import node_id_of
from flotta_consensus.durable_files import make_directory
from flotta_runtime.errors import StartupError
from flotta_runtime.launch.bootstrap import bootstrap
from flotta_runtime.system import sync_directory
from flotta_storage.settings import StorageSettings

from flotta_server import local_checks
from flotta_server.cluster_client import ClusterClient
from flotta_server.data_directory import DataDirectory, write
from flotta_server.held_upgrade import check_floor, refuse_newer_cluster
from flotta_server.join_checks import check_join
from flotta_server.keyrings import generate_secrets
from flotta_server.options import Options, new_machine
from flotta_server.records import JoinFile, Keyring, Machine
from flotta_server.service_settings import ServiceSettings

REPLICAS: Final = 3  # the coordinators place one until there are three machines
FOUNDING_MS: Final = 120_000


async def claim_directory(directory: DataDirectory, options: Options, environ: Mapping[str, str]) -> None:
    given = {options.join} if options.join else set()
    if own := options.own_certificate:
        given |= {own.cert, own.key, own.ca}
    join_file = JoinFile.read(options.join) if options.join else None
    if join_file is not None:
        refuse_newer_cluster(join_file)
    directory.require_unused(given)
    machine = new_machine(options, join_file, environ)
    keyring = join_file.keyring if join_file else Keyring(current=generate_secrets(with_ca=own is None))
    own_ips = await local_checks.resolve(machine.host)
    directory.discard_staging()
    make_directory(directory.staging)
    staging = DataDirectory(directory.staging)
    try:
        settings = ServiceSettings(staging, directory.settings, environ, own_ips)
        loaded = local_checks.prepare_services(staging, settings, machine, keyring)
        if join_file is not None:
            storage = loaded["storage"]
            assert isinstance(storage, StorageSettings)
            await check_floor(directory, machine, keyring)
            machine = await check_join(machine, keyring, staging.tls_files(machine), storage.clock_skew_max_ms)
        else:
            await local_checks.require_reachable(machine, machine.ports.coordinator, local_checks.connect)
            local_checks.require_new_archive(machine)
        write(staging.keyring, keyring.encode())
        write(staging.machine, machine.encode())
        for path in (staging.keyring, staging.machine):
            path.rename(directory.root / path.name)
            sync_directory(directory.root)
    finally:
        directory.discard_staging()


async def found_cluster(directory: DataDirectory, machine: Machine, keyring: Keyring) -> Machine:
    """Creates the first table and the credentials. The machine's coordinator and storage node must be running."""
    secrets = keyring.current
    client = ClusterClient(machine.coordinators, None, secrets.internal_token, directory.tls_files(machine))
    async with aclosing(client) as cluster:
        state = await bootstrap(
            cluster.link.channels[machine.address(machine.ports.coordinator)],
            node_id_of(machine.name),
            machine.address(machine.ports.storage),
            zone="",  # the node reports its own
            shards=machine.shards,
            timeout_ms=FOUNDING_MS,
            replicas=REPLICAS,
        )
        try:
            await cluster.set_operator_token(secrets.operator_token)
            await cluster.revoke_anonymous()
        except ServiceError as error:
            raise StartupError(f"the credentials could not be set up: {error.message}; start again") from error
    founded = machine.model_copy(update={"cluster_id": state.cluster_id})
    write(directory.machine, founded.encode())
    return founded
