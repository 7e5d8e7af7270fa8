"""Changes of credentials and their grants by operators. The access log records each of them, but no sign-outs."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from flotta_cluster.cluster_limits import PER_SECOND_MAX, ROTATION_KEEP_MS_MAX
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.permissions import (
    ALL_TABLES,
    ANONYMOUS,
    CLUSTER,
    COMMON_NAME_IDENTITY,
    IDENTITY_CHARS_MAX,
    URI_IDENTITY,
    Right,
)

from flotta_coordinator.core import checks
from flotta_coordinator.core.commands.access_commands import (
    BindCertificate,
    CreateCredential,
    DropCredential,
    RotateCredential,
    SetGrant,
    SetSignOuts,
    UnbindCertificate,
)
from flotta_coordinator.core.commands.copy_commands import SavedGrant
from flotta_coordinator.core.credentials import Credential, Grant, Token
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.tables.table_grants import (
    apply_saved_limits,
    close,
    limit_kept_tables,
    with_derived_lowered,
)

CREDENTIALS_MAX: Final = 10_000
TOKENS_MAX: Final = 8  # per credential
IDENTITIES_IN_ALL_MAX: Final = 10_000
GRANTS_MAX: Final = 1_000
GRANTS_IN_ALL_MAX: Final = 100_000
BY_CHARS_MAX: Final = 128
_MAY: Final[dict[int, str]] = {
    Right.NONE: "may do nothing with",
    Right.READ: "may read",
    Right.WRITE: "may write",
    Right.ADMIN: "may administer",
}
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@|:+-]{0,127}", re.ASCII)  # fits names of identity providers
_NAMES: Final = "may contain up to 128 letters, digits and . _ - @ | : +, and must start with a letter or digit"
_DIGEST = re.compile(r"[0-9a-f]{64}", re.ASCII)
_NAME_LABEL = re.compile(r"(URI|DNS|IP|email):")
_SUBJECT_ATTRIBUTE = re.compile(r"[,/+] ?(C|CN|DC|L|O|OU|ST|UID|emailAddress|serialNumber) ?=")


def create_credential(draft: Draft, command: CreateCredential) -> Applied:
    """Create a credential without permissions of its own."""
    if not _NAME.fullmatch(command.name):
        raise checks.invalid("name", f"{_NAMES}, not {checks.shown(command.name)}")
    _check_digest(command.digest)
    if command.name == ANONYMOUS:
        raise checks.already_exists("name", f"{ANONYMOUS} stands for all clients without a token")
    known = draft.base.credentials.get(command.name)
    tokens = (Token(command.digest),) if command.digest else ()
    if known is not None and command.digest and known.tokens == tokens:
        return draft.finish(f"{command.name} was already created by this request")
    if known is not None:
        raise checks.already_exists("name", f"credential {command.name} already exists")
    if len(draft.base.credentials) >= CREDENTIALS_MAX:
        raise checks.unmet(ErrorReason.LIMIT_REACHED, "name", f"there are {CREDENTIALS_MAX} credentials, the limit")
    draft.put_credential(Credential(command.name, draft.now_ms, tokens))
    draft.log_access("credential-created", command.name, by=_who(command.by))
    apply_saved_limits(draft, command.name)
    return draft.finish(f"{command.name} is created")


def drop_credential(draft: Draft, command: DropCredential) -> Applied:
    """Drop a credential with its tokens. The API refuses to drop `anonymous`, but older logs have such entries, which
    restore its initial permissions."""
    if command.name == ANONYMOUS and ANONYMOUS not in draft.base.credentials:
        return draft.finish(f"{ANONYMOUS} is gone")
    _known(draft, command.name)
    draft.drop_credential(command.name)
    if command.name == ANONYMOUS:
        close(draft, draft.base.tables)
    draft.log_access("credential-dropped", command.name, by=_who(command.by))
    return draft.finish(f"{command.name} is gone")


def rotate_credential(draft: Draft, command: RotateCredential) -> Applied:
    """Add a token. Gateways that have received it accept the earlier ones for at most `keep_ms`."""
    known = _known(draft, command.name)
    _check_digest(command.digest)
    checks.check_range("keep_ms", command.keep_ms, 0, ROTATION_KEEP_MS_MAX)
    if command.name == ANONYMOUS:
        raise checks.invalid("name", "must not be anonymous, which stands for all clients without a token")
    if not command.digest:
        raise checks.invalid("digest", "must not be empty")
    if any(token.digest == command.digest and not token.until_ms for token in known.tokens):
        return draft.finish(f"{command.name} already has this token")
    until_ms = draft.now_ms + command.keep_ms
    kept = tuple(
        replace(token, until_ms=min(token.until_ms or until_ms, until_ms))
        for token in known.tokens
        if command.keep_ms and (not token.until_ms or token.until_ms > draft.now_ms)
    )
    if len(kept) >= TOKENS_MAX:
        text = f"{known.name} has {TOKENS_MAX} valid tokens, the limit: wait until one expires"
        raise checks.unmet(ErrorReason.LIMIT_REACHED, "name", f"{text}, or keep none")
    draft.put_credential(replace(known, tokens=(*kept, Token(command.digest))))
    draft.log_access("credential-rotated", command.name, by=_who(command.by), keep_s=command.keep_ms // 1000)
    return draft.finish(f"{command.name} has a new token")


def bind_certificate(draft: Draft, command: BindCertificate) -> Applied:
    """Bind an identity, which can belong to only one credential."""
    identity = command.identity
    if command.name == ANONYMOUS:
        raise checks.invalid("name", "must not be anonymous, which stands for all clients without a token")
    known = _known(draft, command.name)
    _check_identity(identity)
    done = f"certificates for {identity} are bound to {known.name}"
    if identity in known.certificates:
        return draft.finish(done)
    credentials = draft.base.credentials.values()
    if owner := next((other for other in credentials if identity in other.certificates), None):
        raise checks.already_exists("identity", f"{identity} is bound to credential {owner.name}: unbind it first")
    if sum(len(other.certificates) for other in credentials) >= IDENTITIES_IN_ALL_MAX:
        text = f"{IDENTITIES_IN_ALL_MAX} identities are bound, the limit"
        raise checks.unmet(ErrorReason.LIMIT_REACHED, "identity", text)
    draft.put_credential(replace(known, certificates=tuple(sorted((*known.certificates, identity)))))
    draft.log_access("credential-bound", known.name, by=_who(command.by), identity=identity)
    return draft.finish(done)


def unbind_certificate(draft: Draft, command: UnbindCertificate) -> Applied:
    """An identity that is not bound is refused, so that a typing error does not look like a revocation."""
    identity = command.identity
    known = _known(draft, command.name)
    if identity not in known.certificates:
        raise checks.not_found("identity", f"{checks.shown(identity)} is not bound to credential {known.name}")
    kept = tuple(other for other in known.certificates if other != identity)
    draft.put_credential(replace(known, certificates=kept))
    draft.log_access("credential-unbound", known.name, by=_who(command.by), identity=identity)
    return draft.finish(f"certificates for {identity} are no longer bound to {known.name}")


def check_grant(grant: SetGrant | SavedGrant) -> None:
    """Check the right and its limits."""
    checks.check_range("right", grant.right, Right.NONE, Right.ADMIN)
    for field in ("rate", "bytes", "keys"):
        checks.check_range(field, getattr(grant, field), 0, PER_SECOND_MAX)


def set_grant(draft: Draft, command: SetGrant) -> Applied:
    """Set the right on a table, on all tables, or on the cluster, with its limits. `Right.NONE` is kept as a grant,
    too: the grant for all tables does not count for a table with a grant of its own."""
    known = draft.anonymous() if command.name == ANONYMOUS else _known(draft, command.name)
    check_grant(command)
    subject = _described(draft, command.scope)
    grant = Grant(command.scope, command.right, command.rate, command.bytes, command.keys)
    tables = draft.base.tables
    there = {
        grant.scope: grant for grant in known.grants if grant.scope in tables or grant.scope in (ALL_TABLES, CLUSTER)
    }
    if grant.scope not in there:
        if len(there) >= GRANTS_MAX:
            raise checks.unmet(ErrorReason.LIMIT_REACHED, "table", f"{command.name} has {GRANTS_MAX} grants, the limit")
        if sum(len(credential.grants) for credential in draft.base.credentials.values()) >= GRANTS_IN_ALL_MAX:
            raise checks.unmet(ErrorReason.LIMIT_REACHED, "table", f"there are {GRANTS_IN_ALL_MAX} grants, the limit")
    there[grant.scope] = grant
    changed = with_derived_lowered(replace(known, grants=tuple(there[scope] for scope in sorted(there))))
    may = f"{_MAY[command.right]} {subject}"
    if changed == draft.base.credentials.get(command.name):
        return draft.finish(f"{command.name} {may}")
    draft.put_credential(changed)
    if command.name == ANONYMOUS:
        close(draft, draft.base.tables if command.scope == ALL_TABLES else [command.scope])
    if command.scope in tables:
        limit_kept_tables(draft, command.name, tables[command.scope], command.right)
    limits = "".join(
        f", up to {getattr(command, field)} {what}/s"
        for field, what in (("rate", "requests"), ("bytes", "bytes"), ("keys", "keys"))
        if getattr(command, field)
    )
    draft.log_access(
        "credential-granted",
        command.name,
        by=_who(command.by),
        permission=may,
        requests_per_s=command.rate or None,
        bytes_per_s=command.bytes or None,
        keys_per_s=command.keys or None,
    )
    apply_saved_limits(draft, command.name)
    return draft.finish(f"{command.name} {may}{limits}")


def set_sign_outs(draft: Draft, command: SetSignOuts) -> Applied:
    draft.sign_outs = command.sign_outs
    return draft.finish("noted")


def _described(draft: Draft, scope: str) -> str:
    if scope in (ALL_TABLES, CLUSTER):
        return "all tables" if scope == ALL_TABLES else "the cluster"
    table = draft.existing_table(scope, "table")
    return f"table {table.name}"


def _known(draft: Draft, name: str) -> Credential:
    known = draft.base.credentials.get(name)
    if known is None:
        raise checks.not_found("name", f"there is no credential {checks.shown(name)}")
    return known


def _check_digest(digest: str) -> None:
    if digest and not _DIGEST.fullmatch(digest):
        raise checks.invalid("digest", "must be a SHA-256 in hexadecimal")


def _check_identity(identity: str) -> None:
    if len(identity) > IDENTITY_CHARS_MAX:
        raise checks.invalid("identity", f"has {len(identity)} characters; the limit is {IDENTITY_CHARS_MAX}")
    # Text that is copied from a printed certificate looks valid, but would never match.
    if label := _NAME_LABEL.match(identity):
        raise checks.invalid("identity", f"must be a URI, or CN= and a common name, without the label {label[0]}")
    if identity.startswith("CN=") and (attribute := _SUBJECT_ATTRIBUTE.search(identity)):
        raise checks.invalid("identity", f"must have only the common name; omit the subject's {attribute[1]}")
    if not URI_IDENTITY.fullmatch(identity) and not COMMON_NAME_IDENTITY.fullmatch(identity):
        raise checks.invalid("identity", f"must be a URI, or CN= and a common name, not {checks.shown(identity)}")


def _who(by: str) -> str:
    return by[:BY_CHARS_MAX] or "an operator"
