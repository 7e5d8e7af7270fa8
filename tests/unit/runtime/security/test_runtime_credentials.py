"""Validation of cluster tokens and signed tokens."""

from __future__ import annotations

import base64
import json
import time
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import PermissionDenied, ServiceError, Unauthenticated, Unavailable
from flotta_cluster.permissions import ALL_TABLES, Right
from flotta_proto.flotta import access_pb2 as pb
from flotta_runtime.errors import StartupError
from flotta_runtime.security.credentials import TRUSTED_MS, Credentials, KnownCredential, authorization_of, digest_of
from flotta_runtime.security.signed_token_loader import load_signed_tokens
from flotta_runtime.security.signed_token_settings import SignedTokenSettings
from flotta_runtime.security.signed_tokens import SignedTokens
from flotta_runtime.security.token_keys import keys_in

from tests.harness.manual_clock import ManualClock
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.refusals import refused_for

SECRET = b"s" * 32
RSA, OTHER_RSA = (rsa.generate_private_key(65537, 2048) for _ in range(2))
CURVE = ec.generate_private_key(ec.SECP256R1())


class Settings(SignedTokenSettings):
    service = "test"


def grant(right: int, table: str = "", scope: int = pb.TABLE) -> pb.Grant:
    return pb.Grant(scope=scope, table=table, right=right)  # type: ignore[arg-type]


def state() -> pb.AccessState:
    tokens = [pb.Token(digest=digest_of("old"), left_ms=5_000), pb.Token(digest=digest_of("new"))]
    grants = [grant(pb.WRITE, "t1"), grant(pb.READ, scope=pb.ALL_TABLES)]
    return pb.AccessState(
        credentials=[
            pb.Credential(name="anonymous", grants=[grant(pb.NONE, scope=pb.ALL_TABLES)]),
            pb.Credential(name="billing", tokens=tokens, grants=grants),
            pb.Credential(name="idle"),
        ]
    )


def refusal(credentials: Credentials, presented: str | None) -> str:
    with pytest.raises(ServiceError) as caught:
        credentials.holder(presented).require_any()
    return f"{type(caught.value).__name__}: {caught.value.message}"


def test_token_authenticates_its_holder() -> None:
    clock = ManualClock()
    credentials = Credentials(clock, own={"local": KnownCredential("regatta", {ALL_TABLES: Right.ADMIN})})
    assert credentials.holder("whatever").permission_on("t1") == Right.ADMIN, "there are no credentials yet"
    credentials.take(state())
    found = credentials.holder("Bearer new")
    assert (found.name, found.permission_on("t1"), found.permission_on("t2"), found.cluster) == ("billing", 2, 1, 0)
    assert credentials.holder("bearer  old ") is found
    assert credentials.holder("Bearer local").permission_on("t9") == Right.ADMIN
    with pytest.raises(PermissionDenied, match="credential billing lacks write on table lines"):
        found.require(Right.WRITE, "t2", "lines")
    clock.advance(5_000)
    assert refusal(credentials, "Bearer old") == "Unauthenticated: the token has expired"


@pytest.mark.parametrize(
    ("presented", "text"),
    [
        (None, "Unauthenticated: this needs a token that has any permission"),
        ("", "Unauthenticated: authorization must be: Bearer TOKEN"),
        ("Basic bmV3", "Unauthenticated: authorization must be: Bearer TOKEN"),
        ("Bearer", "Unauthenticated: authorization must be: Bearer TOKEN"),
        ("Bearer unknown", "Unauthenticated: the token is not known: it may have been revoked"),
        ("Bearer a.b.c", "Unauthenticated: this process accepts no signed tokens: see the setting token_keys_file"),
        ("Bearer " + "x" * (1 << 20), "Unauthenticated: authorization has 1048583 characters; the limit is 8192"),
    ],
    ids=["none", "empty", "another scheme", "no token", "unknown", "signed", "long"],
)
def test_invalid_tokens_are_refused(presented: str | None, text: str) -> None:
    credentials = Credentials(ManualClock())
    credentials.take(state())
    assert refusal(credentials, presented) == text


def test_signed_token_names_only_a_credential_without_a_token() -> None:
    credentials = Credentials(ManualClock())
    credentials.verify = lambda token: (token.partition(".")[0], time.time() + 60)
    credentials.take(state())
    assert credentials.holder("Bearer idle.b.c").name == "idle"
    assert refusal(credentials, "Bearer billing.b.c").endswith("was not created with --signed")


def test_revocation_applies_to_the_next_request() -> None:
    credentials = Credentials(ManualClock())
    credentials.take(state())
    assert credentials.holder("Bearer new").name == "billing"
    left = state()
    del left.credentials[1]
    credentials.take(left)
    assert refusal(credentials, "Bearer new").startswith("Unauthenticated: the token is not known")


def test_credentials_stay_valid_for_an_hour_without_coordinators() -> None:
    clock = ManualClock()
    credentials = Credentials(clock)
    credentials.take(state())
    clock.advance(TRUSTED_MS - 1)
    assert credentials.holder("Bearer new").name == "billing" and "in 0 min" not in credentials.remark()
    clock.advance(1)
    for presented in ("Bearer new", None):
        with refused_for(ErrorReason.NOT_READY, Unavailable):
            credentials.holder(presented)
    credentials.heard()
    assert credentials.holder("Bearer new").name == "billing" and credentials.remark() == ""


def test_token_rejection_is_cached_briefly_until_keys_change() -> None:
    clock, asked = ManualClock(), list[str]()

    def verify(token: str) -> tuple[str, float]:
        asked.append(token)
        raise Unauthenticated("no key has signed it")

    credentials = Credentials(clock)
    credentials.verify = verify
    credentials.take(state())
    reasons = [refusal(credentials, "Bearer a.b.c") for _ in range(3)]
    assert reasons == ["Unauthenticated: no key has signed it"] * 3 and len(asked) == 1
    credentials.forget()
    assert refusal(credentials, "Bearer a.b.c") == reasons[0] and len(asked) == 2
    clock.advance(1_000)
    assert refusal(credentials, "Bearer a.b.c") == reasons[0] and len(asked) == 3


def test_unlimited_table_grant_overrides_limits_for_all_tables() -> None:
    limited = pb.Grant(scope=pb.ALL_TABLES, right=pb.WRITE, rate=5)
    credentials = Credentials(ManualClock())
    billing = pb.Credential(name="billing", tokens=[pb.Token(digest=digest_of("t"))], grants=[limited, grant(2, "t1")])
    credentials.take(pb.AccessState(credentials=[billing]))
    found = credentials.holder("Bearer t")
    assert found.is_limited and found.limits["t1"].rate == 0 and found.writes() == "all keys"
    assert credentials.anonymous.writes() == "all keys" and not credentials.anonymous.is_limited
    credentials.take(state())
    assert (credentials.anonymous.writes(), credentials.holder("Bearer new").writes()) == ("", "some tables")


def test_first_authorization_header_is_used() -> None:
    assert authorization_of(None) is None
    assert authorization_of((("x", "y"), ("authorization", b"Bearer a"), ("authorization", "Bearer b"))) == "Bearer a"


# --- signed tokens ----------------------------------------------------------------------------------------------------


def keys(folder: Path) -> Path:
    """A JWK set with a key of each algorithm, and one for another use."""
    found = [
        {"kty": "oct", "kid": "shared", "k": base64.urlsafe_b64encode(SECRET).rstrip(b"=").decode()},
        {**json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(RSA.public_key())), "kid": "rsa"},
        {**json.loads(jwt.algorithms.ECAlgorithm.to_jwk(CURVE.public_key())), "kid": "curve"},
        {"kty": "RSA", "kid": "other use", "use": "enc", "n": "AQAB", "e": "AQAB"},
    ]
    path = folder / "keys.json"
    path.write_text("\ufeff" + json.dumps({"keys": found}), "utf-8")
    return path


LIFE_S = 86_400  # some tokens are made when the tests are collected, long before their test


def signed(key: Any, algorithm: str, kid: str | None = None, **claims: Any) -> str:
    body = {"sub": "billing", "exp": int(time.time()) + LIFE_S, "aud": "flotta", "iss": "sso", **claims}
    body = {name: value for name, value in body.items() if value is not None}
    return jwt.encode(body, key, algorithm, headers={"kid": kid} if kid else None)


@pytest.fixture(scope="module")
def signers(tmp_path_factory: pytest.TempPathFactory) -> SignedTokens:
    path = keys(Path(tmp_path_factory.mktemp("keys")))
    found = load_signed_tokens(
        Settings(token_keys_file=path, token_audience="flotta", token_issuer="sso"), Credentials.unenforced()
    )
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("key", "algorithm", "kid"),
    [(SECRET, "HS256", "shared"), (RSA, "RS256", "rsa"), (CURVE, "ES256", "curve"), (RSA, "RS256", None)],
)
def test_a_signed_token_names_its_credential(signers: SignedTokens, key: Any, algorithm: str, kid: str | None) -> None:
    credentials = Credentials(ManualClock(int(time.time() * 1000)))
    credentials.verify = signers.verify
    credentials.take(state())
    assert credentials.holder(f"Bearer {signed(key, algorithm, kid, sub='idle')}").name == "idle"
    assert "names a credential that does not exist" in refusal(
        credentials, f"Bearer {signed(key, algorithm, kid, sub='nobody')}"
    )
    assert "does not exist" in refusal(credentials, f"Bearer {signed(key, algorithm, kid, sub='anonymous')}")


PUBLIC = RSA.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def confused() -> str:
    """Signed with the public key, as if that were a shared secret."""
    import hashlib
    import hmac

    def part(value: bytes) -> str:
        return base64.urlsafe_b64encode(value).rstrip(b"=").decode()

    head = part(b'{"alg": "HS256", "kid": "rsa"}')
    body = part(
        json.dumps({"sub": "billing", "exp": int(time.time()) + LIFE_S, "aud": "flotta", "iss": "sso"}).encode()
    )
    return f"{head}.{body}.{part(hmac.digest(PUBLIC, f'{head}.{body}'.encode(), hashlib.sha256))}"


@pytest.mark.parametrize(
    ("token", "text"),
    [
        (signed(RSA, "RS256", "rsa", exp=int(time.time()) - 60), "expired"),
        (signed(RSA, "RS256", "rsa", exp=None), '"exp" claim'),
        (signed(RSA, "RS256", "rsa", exp=10**400), "too large"),
        (signed(RSA, "RS256", "rsa", aud="another"), "Audience"),
        (signed(RSA, "RS256", "rsa", iss="another"), "issuer"),
        (signed(RSA, "RS256", "rsa", sub=None), '"sub" claim'),
        (signed(None, "none", "rsa"), "no known key"),
        (signed(OTHER_RSA, "RS256", "rsa"), "no known key"),
        (signed(RSA, "RS256", "new"), "no known key"),
        (confused(), "no known key"),
        ("a.b.c", "is invalid"),
    ],
    ids=[
        "expired",
        "endless",
        "for ever",
        "audience",
        "issuer",
        "nobody's",
        "alg none",
        "forged",
        "another kid",
        "confused",
        "no JWT",
    ],
)
def test_invalid_signed_token_is_refused_with_a_reason(signers: SignedTokens, token: str, text: str) -> None:
    with pytest.raises(Unauthenticated, match=text):
        signers.verify(token)


def test_clocks_may_differ_by_the_leeway(signers: SignedTokens) -> None:
    name, until_s = signers.verify(signed(RSA, "RS256", "rsa", exp=int(time.time()) - 10))
    assert name == "billing" and until_s > time.time()


@pytest.mark.parametrize(
    ("text", "explanation"),
    [
        ("", "neither a JWK set nor a key in PEM"),
        ("[]", "it is not a JWK set"),
        ('{"keys": []}', "it has no key for HS256, RS256, ES256"),
        ('{"keys": [{"kty": "oct", "k": "c2hvcnQ"}]}', "minimum recommended length of 32 bytes"),
        ('{"keys": [{"kty": "RSA", "kid": "a"}]}', "key 'a' cannot be used"),
        ("-----BEGIN PRIVATE KEY-----", "it holds a private key"),
        ("-----BEGIN NONSENSE-----", "its PEM holds no public key"),
    ],
)
def test_file_without_keys_fails_startup(tmp_path: Path, text: str, explanation: str) -> None:
    path = tmp_path / "keys"
    path.write_text(text)
    with pytest.raises(StartupError, match=explanation):
        SignedTokens(Settings(token_keys_file=path), Credentials.unenforced())


def test_pem_public_key_is_accepted() -> None:
    assert [key.algorithm_name for key in keys_in(PUBLIC.decode()).usable] == ["RS256"]
    assert load_signed_tokens(Settings(), Credentials.unenforced()) is None


def test_private_and_unreadable_keys_are_refused_by_name() -> None:
    private = {**json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(RSA)), "kid": "mine"}
    with pytest.raises(ValueError, match="key 'mine' is a private one: give only the public part"):
        keys_in(json.dumps({"keys": [private]}))
    for broken in ({"kty": "RSA", "n": 5, "e": "AQAB"}, {"kty": "EC", "crv": "P-256", "x": [], "y": ""}):
        with pytest.raises(ValueError, match="key 'broken' cannot be used"):
            keys_in(json.dumps({"keys": [{**broken, "kid": "broken"}]}))
