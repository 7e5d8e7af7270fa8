"""Registration, login and settings. Unique indexes refuse a username or an email address that is taken."""

import asyncio
from dataclasses import replace
from typing import Annotated
from uuid import uuid4

from fastapi import APIRouter, Body, HTTPException
from pydantic import BaseModel, Field

from conduit import db
from conduit.auth import CurrentUser, check_password, hash_password, new_token
from conduit.views import Json

router = APIRouter()
Username = Annotated[str, Field(pattern=r"^\w[\w.-]*$", max_length=60)]
Email = Annotated[str, Field(pattern=r"^[^@\s]+@[^@\s]+$", max_length=120)]
Password = Annotated[str, Field(min_length=8, max_length=200)]
ShortText = Annotated[str, Field(max_length=2_000)]


class Login(BaseModel):
    email: Email
    password: ShortText


class Registration(BaseModel):
    username: Username
    email: Email
    password: Password


class Settings(BaseModel):
    username: Username = ""
    email: Email = ""
    password: Password = ""
    bio: ShortText | None = None
    image: ShortText | None = None


def account(user: db.User) -> Json:
    fields = {"username": user.username, "email": user.email, "bio": user.bio, "image": user.image}
    return {"user": fields | {"token": new_token(user)}}


@router.post("/users", status_code=201)
async def register(user: Annotated[Registration, Body(embed=True)]) -> Json:
    password_hash = await asyncio.to_thread(hash_password, user.password)
    created = db.User(uuid4().hex, user.username, user.email, password_hash)
    await db.users.put(created.id, created)
    return account(created)


@router.post("/users/login")
async def log_in(user: Annotated[Login, Body(embed=True)]) -> Json:
    entry = await db.users.index("email").get(user.email)
    if entry is None or not await asyncio.to_thread(check_password, user.password, entry.value.password_hash):
        raise HTTPException(401, "the email address or the password is wrong")
    return account(entry.value)


@router.get("/user")
async def get_account(me: CurrentUser) -> Json:
    return account(me)


@router.put("/user")
async def update_account(user: Annotated[Settings, Body(embed=True)], me: CurrentUser) -> Json:
    changes = user.model_dump(exclude_unset=True, exclude={"password"})
    if user.password:
        changes["password_hash"] = await asyncio.to_thread(hash_password, user.password)
    updated = await db.users.update(me.id, lambda stored: replace(stored, **changes))
    if updated is None:
        raise HTTPException(404, "user not found")
    return account(updated)
