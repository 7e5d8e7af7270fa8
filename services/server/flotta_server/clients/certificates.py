"""Issues a client certificate for a credential.

Each certificate gets an identity of its own, so that it can be revoked alone, and no later binding revives it.
"""

from __future__ import annotations

import uuid
from contextlib import ExitStack, aclosing
from datetime import UTC, datetime
from pathlib import Path

from flotta_runtime import path_checks
from flotta_runtime.errors import StartupError

from flotta_server import certificates
from flotta_server.cluster_client import ClusterClient
from flotta_server.data_directory import DataDirectory, write
from flotta_server.records import Keyring, Machine


async def issue_and_bind(directory: DataDirectory, name: str, path: Path) -> str:
    """Writes the certificate and its key to a new file, and returns its identity. A failure leaves no file."""
    machine = Machine.read(directory.machine)
    directory.require_owner()
    keyring = Keyring.read(directory.keyring)
    if keyring.current.ca is None:
        raise StartupError("this cluster uses your CA: issue the certificate there, and run `flotta credential bind`")
    if path_checks.exists(path):
        raise StartupError(f"--out {path} already exists: delete it, or choose another name")
    identity = uuid.uuid4().urn
    write(path, certificates.issue_for_client(keyring.current.ca, name or identity, identity, datetime.now(UTC)))
    token = keyring.current.internal_token
    with ExitStack() as undo:
        undo.callback(path.unlink)
        client = ClusterClient(machine.coordinators, machine.cluster_id, token, directory.tls_files(machine))
        async with aclosing(client):
            await client.bind_certificate(name, identity)
        undo.pop_all()
    return identity
