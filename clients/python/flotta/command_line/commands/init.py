"""`flotta init`: creates the first credentials, and the shards of the table `default`, in a new cluster."""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.permissions import ANONYMOUS
from flotta_cluster.text_format import count
from flotta_runtime import path_checks
from flotta_runtime.security.loopback import is_exposed

from flotta.command_line.commands.operations import Service, admin_command, answers
from flotta.command_line.declarations import Option
from flotta.command_line.new_cluster import (
    APPLICATION,
    OPERATOR,
    NotReadyError,
    Post,
    grant_first,
    led_shards,
    revoke_anonymous,
)
from flotta.command_line.support import Exit, duration_ms, fail, print_warning

POLL_S = 0.5
ABOUT = "`flotta nodes` lists the storage nodes; `flotta reshard` and `flotta table replicas` change existing shards"


@admin_command("10s", ABOUT)
def init(
    service: Service,
    shards: Annotated[int, Option("--shards", min=1, metavar="N", help="Shards of the table `default`.")] = 8,
    replicas: Annotated[int, Option("--replicas", min=1, metavar="N", help="Replicas per shard.")] = 3,
    wait_max: Annotated[str, Option("--wait-max", metavar="TIME", help="Maximum time to wait for leaders.")] = "5m",
    token_file: Annotated[
        Path | None,
        Option("--token-file", metavar="FILE", help="New file for the operator's token; unset: print it."),
    ] = None,
    allow_anonymous: Annotated[
        bool,
        Option(
            "--allow-anonymous",
            envvar="FLOTTA_ALLOW_ANONYMOUS",
            help="Create no credentials, for gateways that have the setting allow_anonymous.",
        ),
    ] = False,
) -> None:
    """Create the shards and first credentials of a new cluster.

    Run it once all storage nodes are ALIVE. It waits until each shard has a leader. Running it again with the same
    numbers changes nothing, and other numbers are refused.

    Clients without a token get no permissions. The command creates the credentials `operator` and `app`, and shows
    their tokens once. A cluster on loopback without TLS stays open, unless you pass --token-file.

    Examples:
        flotta init --shards 8 --replicas 3
    """
    until_s = time.monotonic() + duration_ms(wait_max, "--wait-max") / 1000
    if token_file is not None and allow_anonymous:
        fail("--allow-anonymous creates no token for --token-file", Exit.USAGE, "pass only one of them")
    secrets: dict[str, str] = {}
    if not allow_anonymous and _needs_credentials(service, is_wanted=token_file is not None):
        secrets = _create_credentials(service, token_file)
    if token_file is not None and not path_checks.exists(token_file):
        hint = "omit --token-file; `flotta credential create` and `flotta credential rotate` print a new token"
        fail("the cluster is already set up, so there is no new token for --token-file", Exit.USAGE, hint)
    answer = service.ask("post", "config", "shard-init", body={"num_shards": shards, "replication_factor": replicas})
    placed = min(len(shard["replicas"]) for shard in _wait_for_leaders(service, until_s))
    if placed < replicas:
        print_warning(f"shards have only {placed} of {replicas} replicas until more storage nodes join")
    service.report(answer | secrets, f"{DEFAULT_TABLE} has {count(shards, 'shard')} with replication factor {replicas}")


def _needs_credentials(service: Service, *, is_wanted: bool) -> bool:
    """Not if the cluster has shards: its clients may have no tokens."""
    has_tls = service.url.startswith("https:")
    if not (is_wanted or has_tls or any(is_exposed(node["address"]) for node in service.ask("get", "nodes"))):
        return False
    return not service.ask("get", "shards")


def _create_credentials(service: Service, token_file: Path | None) -> dict[str, str]:
    """Returns the secrets by their names in the JSON output. Each is shown at once, because a later step may fail."""
    post = partial(service.ask, "post")
    existing = {credential["name"]: credential for credential in service.ask("get", "credentials")}
    secrets = {}
    if OPERATOR not in existing:
        if token_file is None:
            secrets["operator_token"] = post("credentials", body={"name": OPERATOR})["token"]
            _show(service, f"operator's token: {secrets['operator_token']}")
        else:
            _create_operator_in(token_file, post)
            _show(service, f"operator's token: in {token_file}")
        grant_first(post, OPERATOR)
    if APPLICATION not in existing:
        secrets["application_url"] = _url_of(service, post("credentials", body={"name": APPLICATION})["token"])
        _show(service, f"application's URL: {secrets['application_url']}")
        grant_first(post, APPLICATION)
    if ANONYMOUS not in existing:
        revoke_anonymous(post)
    return secrets


def _create_operator_in(path: Path, post: Post) -> None:
    """The file is created first, so that no token is lost for lack of a place."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        hint = "name a new file in a directory that exists"
        fail(f"--token-file {path} cannot be created: {error.strerror}", Exit.USAGE, hint)
    try:
        with open(descriptor, "w", encoding="ascii") as file:
            file.write(post("credentials", body={"name": OPERATOR})["token"] + "\n")
    except BaseException:
        path.unlink()
        raise


def _url_of(service: Service, token: str) -> str:
    where = service.where
    origin = f"{token}@{','.join(where.gateway) or 'HOST:7000'}"
    if where.tls.ca_file is not None:
        return f"flottas://{origin}?ca={quote(os.path.abspath(where.tls.ca_file))}"
    return f"flottas://{origin}" if service.url.startswith("https:") else f"flotta://{origin}?allow_plaintext=true"


def _show(service: Service, line: str) -> None:
    print(line, file=sys.stderr if service.prints_json else sys.stdout, flush=True)


def _wait_for_leaders(service: Service, until_s: float) -> list[Any]:
    """The shards, once each has a leader on a live node."""
    while True:
        with suppress(NotReadyError):
            return led_shards(lambda kind: next(answers(service, kind)))
        if time.monotonic() >= until_s:
            hint = "see `flotta status`; run this command again to keep waiting"
            fail("the shards were created, but some have no leader yet", Exit.UNAVAILABLE, hint)
        time.sleep(POLL_S)
