"""Public profiles, and following their authors."""

from typing import Annotated

from fastapi import APIRouter, Depends, HTTPException
from flotta import AsyncTransaction, key

from conduit import db, views
from conduit.auth import CurrentUser, Viewer
from conduit.views import Json

FOLLOWS_MAX = 1_000  # the feed is one query, and AnyOf takes that many values
router = APIRouter(prefix="/profiles/{username}")


async def find_author(username: str) -> db.User:
    entry = await db.users.index("username").get(username)
    if entry is None:
        raise HTTPException(404, "profile not found")
    return entry.value


Author = Annotated[db.User, Depends(find_author)]


@router.get("")
async def get_profile(author: Author, viewer: Viewer) -> Json:
    profiles = await views.profiles({author.id}, viewer)
    return {"profile": profiles[author.id]}


@router.post("/follow")
async def follow(me: CurrentUser, author: Author) -> Json:
    async def add(t: AsyncTransaction[str]) -> None:
        t.put(key(author.id, tag=me.id), author.id)
        if len(await t.scan(key(tag=me.id))) > FOLLOWS_MAX:
            raise HTTPException(422, f"you can follow at most {FOLLOWS_MAX} authors")

    await db.follows.transact(add)
    return await get_profile(author, me)


@router.delete("/follow")
async def unfollow(me: CurrentUser, author: Author) -> Json:
    await db.follows.delete(key(author.id, tag=me.id))
    return await get_profile(author, me)
