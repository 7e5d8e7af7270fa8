"""Passwords, tokens, and the user of a request."""

import hashlib
import os
import secrets
from datetime import UTC, datetime, timedelta
from typing import Annotated

import jwt
from fastapi import Depends, Header, HTTPException
from flotta import Entry

from conduit import db

SECRET = os.environ["CONDUIT_SECRET"]
TOKEN_LIFETIME = timedelta(days=7)


def hash_password(password: str, salt: str = "") -> str:
    """Slow on purpose, so call it in a thread."""
    salt = salt or secrets.token_hex(16)
    digest = hashlib.scrypt(password.encode(), salt=salt.encode(), n=2**14, r=8, p=5)
    return f"{salt}${digest.hex()}"


def check_password(password: str, password_hash: str) -> bool:
    salt = password_hash.partition("$")[0]
    return secrets.compare_digest(hash_password(password, salt), password_hash)


def new_token(user: db.User) -> str:
    return jwt.encode({"sub": user.id, "exp": datetime.now(UTC) + TOKEN_LIFETIME}, SECRET, "HS256")


def token_subject(authorization: str) -> str:
    try:
        claims = jwt.decode(authorization.removeprefix("Token "), SECRET, ["HS256"])
    except jwt.InvalidTokenError:
        raise HTTPException(401, "the token is invalid or has expired") from None
    return str(claims["sub"])


def user_in(entry: Entry[db.User] | None) -> db.User:
    if entry is None:
        raise HTTPException(401, "the token's user does not exist")
    return entry.value


async def optional_user(authorization: Annotated[str, Header()] = "") -> db.User | None:
    if not authorization:
        return None
    return user_in(await db.users.get(token_subject(authorization)))


Viewer = Annotated[db.User | None, Depends(optional_user)]


async def required_user(user: Viewer) -> db.User:
    if user is None:
        raise HTTPException(401, "log in first")
    return user


CurrentUser = Annotated[db.User, Depends(required_user)]
