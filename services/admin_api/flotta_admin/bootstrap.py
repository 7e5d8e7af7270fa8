"""Sets up an empty cluster over the admin API: registers the nodes, or waits until the given number have registered
themselves, creates the shards, and waits for their leaders.

If the table `default` already has shards, nothing is changed. If nodes, shards or replicas differ from the arguments,
that is printed instead, so the command can run again with every start of a container. The command waits for the leaders
in either case, and fails if a shard has none in time.

    python -m flotta_admin.bootstrap --admin http://127.0.0.1:8089 --nodes node-1=127.0.0.1:8001 --shards 8 --rf 3

The API key comes from KVDB_ADMIN_SECURITY_API_KEY, or from the file that FLOTTA_ADMIN_API_KEY_FILE names. For an https
address, FLOTTA_TLS_CA_FILE names the trusted CAs, and FLOTTA_TLS_CERT_FILE and FLOTTA_TLS_KEY_FILE the client's
certificate.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from flotta.command_line.admin_api import AdminApi
from flotta.command_line.new_cluster import ADMIN_SCOPES, check_nodes, grant_first, led_shards, revoke_anonymous
from flotta.errors import FlottaError, InvalidArgumentError, NotFoundError
from flotta_runtime import path_checks
from flotta_runtime.config.flag_actions import StoreOnce
from flotta_runtime.config.texts import read_text, secret_in, trimmed
from flotta_runtime.launch.bootstrap import Step, retrying, set_up
from flotta_runtime.security.credentials import digest_of
from flotta_runtime.tls.tls_files import TlsFiles

CALL_TIMEOUT_MS = 10_000


def bootstrap(
    api: AdminApi,
    nodes: dict[str, str] | int,
    *,
    zone: str,
    shards: int,
    replication_factor: int,
    timeout_s: float,
    say: Callable[[str], None],
    tokens: Mapping[str, str] | None = None,
    is_closed: bool = False,
) -> None:
    """Register or await the nodes, create the shards, and wait for their leaders.

    `nodes`: addresses by name, or how many must be ALIVE. `timeout_s` is the limit for each step. Raises the last
    error of a step that takes longer, and at once one that a retry cannot fix.

    A new cluster gets the first credentials that have one of the `tokens`. With `is_closed`, `anonymous` loses its
    permissions.
    """
    list_of = partial(api.get, "admin")
    post = partial(api.post, "admin")
    named = {} if isinstance(nodes, int) else nodes
    summary = f"{shards} shards with {replication_factor} replicas were created"

    def has_shards() -> bool:
        nonlocal summary
        if existing := list_of("shards"):
            known = {node["node_id"]: node["address"] for node in list_of("nodes")}
            for line in differences(existing, known, named, shards, replication_factor):
                say(f"{line}: not changed")
            summary = f"the cluster already has its {len(existing)} shards"
        return bool(existing)

    def first_steps() -> Iterator[Step]:
        for node_id, address in named.items():
            yield _step(post, "nodes", body={"node_id": node_id, "address": address, "zone": zone})
            say(f"{node_id} registered at {address}")
        yield _step(check_nodes, list_of, nodes)
        for name, token in (tokens or {}).items():
            yield _step(post, "credentials", body={"name": name, "token_sha256": digest_of(token)})
            yield _step(grant_first, post, name)
        if is_closed:
            yield _step(revoke_anonymous, post)
        yield _step(post, "config", "shard-init", body={"num_shards": shards, "replication_factor": replication_factor})

    retry = retrying(may_succeed_later, timeout_s)
    asyncio.run(set_up(retry, _step(has_shards), first_steps(), _step(led_shards, list_of)))
    say(f"{summary}: each has a leader")


def _step(call: Callable[..., object], *arguments: object, **options: object) -> Step:
    return partial(asyncio.to_thread, call, *arguments, **options)


def differences(
    existing: Sequence[Mapping[str, Any]],
    known: Mapping[str, str],
    nodes: Mapping[str, str],
    shards: int,
    replication_factor: int,
) -> Iterator[str]:
    """How the arguments differ from a cluster that has shards already. Zones are not compared."""
    for node_id, address in nodes.items():
        if node_id not in known:
            yield f"--nodes: {node_id} is not a node of this cluster"
        elif known[node_id] != address:
            yield f"--nodes: {node_id} is at {known[node_id]}, not at {address}"
    if len(existing) != shards:
        yield f"--shards: the cluster has {len(existing)} shards, not {shards}"
    most = max(len(shard["replicas"]) for shard in existing)
    if most != replication_factor:
        yield f"--rf: shards have {most} replicas, not {replication_factor}"


def api_key() -> str:
    if key := trimmed(os.environ.get("KVDB_ADMIN_SECURITY_API_KEY", "")):
        return key
    if name := os.environ.get("FLOTTA_ADMIN_API_KEY_FILE"):
        try:
            return trimmed(read_text(Path(name)))
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "it is not UTF-8 text"
            raise InvalidArgumentError(f"FLOTTA_ADMIN_API_KEY_FILE {name} cannot be read: {reason}") from None
    raise InvalidArgumentError(
        "set KVDB_ADMIN_SECURITY_API_KEY, or FLOTTA_ADMIN_API_KEY_FILE to a file that holds the key"
    )


def tokens_in(folder: Path) -> dict[str, str]:
    """By credential, the tokens for which the folder has a file."""
    files = {name: folder / f"{name}-token" for name in ADMIN_SCOPES}
    try:
        return {name: secret_in(file) for name, file in files.items() if path_checks.exists(file)}
    except (OSError, ValueError) as error:
        raise InvalidArgumentError(f"--tokens: {error}") from error


def tls_files() -> TlsFiles:
    """The files for an https address, from the environment."""
    ca, cert, key = (os.environ.get(f"FLOTTA_TLS_{name}_FILE") or None for name in ("CA", "CERT", "KEY"))
    return TlsFiles(ca_file=ca, cert_file=cert, key_file=key or cert)  # one file can hold certificate and key


def may_succeed_later(error: BaseException) -> bool:
    """Conflicts and failed preconditions may, too: nodes may not have sent their first heartbeat."""
    return isinstance(error, FlottaError) and not isinstance(error, InvalidArgumentError | NotFoundError)


def node_list(text: str) -> dict[str, str] | int:
    """Parse `node-1=host:8001,node-2=host:8002`, or a number."""
    if text.isascii() and text.isdecimal() and int(text) > 0:
        return int(text)
    pairs = [item.partition("=") for item in text.split(",") if item]
    if not pairs or any(not name or not address for name, _, address in pairs):
        raise argparse.ArgumentTypeError(
            f"{text!r} must have the form node-1=host:8001,node-2=host:8002, or be a number"
        )
    return {name: address for name, _, address in pairs}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_flag = partial(parser.add_argument, action=StoreOnce)
    add_flag("--admin", default="http://127.0.0.1:8089", help="base URL of the admin service")
    add_flag(
        "--nodes",
        type=node_list,
        required=True,
        help="names and gRPC addresses of the storage nodes: node-1=host:port,…; or the number of nodes, if they "
        "register themselves",
    )
    add_flag("--zone", default="", help="failure zone for nodes that do not set their own")
    add_flag("--shards", type=int, default=8, help="number of shards; default: %(default)s")
    add_flag("--rf", type=int, default=3, help="replicas per shard; default: %(default)s")
    add_flag(
        "--timeout-s",
        type=float,
        default=60,
        help="timeout for each step (node registration, heartbeats, shard creation, leader election); "
        "default: %(default)s",
    )
    add_flag(
        "--tokens",
        metavar="DIR",
        help="give a new cluster the credentials operator and app, if this folder has operator-token and app-token",
    )
    parser.add_argument("--close", action="store_true", help="give clients without a token no access to a new cluster")
    given = parser.parse_args()
    try:
        bootstrap(
            AdminApi(given.admin.rstrip("/"), api_key(), CALL_TIMEOUT_MS, tls_files()),
            given.nodes,
            zone=given.zone,
            shards=given.shards,
            replication_factor=given.rf,
            timeout_s=given.timeout_s,
            say=lambda line: print(f"  {line}", flush=True),  # noqa: T201
            tokens=tokens_in(Path(given.tokens)) if given.tokens else None,
            is_closed=given.close,
        )
    except FlottaError as error:
        print(f"error: bootstrap failed: {error}", file=sys.stderr)  # noqa: T201
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
