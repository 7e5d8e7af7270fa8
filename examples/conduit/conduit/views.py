"""The JSON of responses. A list reads the related rows of all its items together."""

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from flotta import AsyncTable, key

from conduit import db

Json = dict[str, Any]
Get = tuple[AsyncTable[Any], str | bytes]


def timestamp(time: datetime) -> str:
    return time.isoformat(timespec="milliseconds")


def profile_gets(user_ids: Iterable[str], viewer: db.User | None) -> list[Get]:
    """The users, and the rows that say whether the viewer follows them."""
    gets: list[Get] = []
    for user_id in user_ids:
        gets.append((db.users, user_id))
        if viewer is not None:
            gets.append((db.follows, key(user_id, tag=viewer.id)))
    return gets


async def existing(gets: list[Get]) -> list[Any]:
    """The values of those rows that exist. They are read in one round trip."""
    return [entry.value for entry in await db.client.get_all(*gets) if entry is not None]


def profiles_in(rows: list[Any]) -> dict[str, Json]:
    followed = {row for row in rows if isinstance(row, str)}
    return {
        user.id: {"username": user.username, "bio": user.bio, "image": user.image, "following": user.id in followed}
        for user in rows
        if isinstance(user, db.User)
    }


async def profiles(user_ids: set[str], viewer: db.User | None) -> dict[str, Json]:
    return profiles_in(await existing(profile_gets(user_ids, viewer)))


async def previews(articles: list[db.Article], viewer: db.User | None) -> list[Json]:
    gets = profile_gets({article.author_id for article in articles}, viewer)
    if viewer is not None:
        gets += [(db.favorites, key(viewer.id, tag=article.id)) for article in articles]
    rows = await existing(gets)
    authors = profiles_in(rows)
    favorited = {row.article_id for row in rows if isinstance(row, db.Favorite)}
    return [
        {
            "slug": article.slug,
            "title": article.title,
            "description": article.description,
            "tagList": article.tags,
            "createdAt": timestamp(article.created),
            "updatedAt": timestamp(article.updated),
            "favorited": article.id in favorited,
            "favoritesCount": article.favorites_count,
            "author": authors[article.author_id],
        }
        for article in articles
    ]


async def article(article: db.Article, viewer: db.User | None) -> Json:
    (preview,) = await previews([article], viewer)
    return {"article": preview | {"body": article.body}}


async def comments(comments: list[db.Comment], viewer: db.User | None) -> list[Json]:
    authors = await profiles({comment.author_id for comment in comments}, viewer)
    return [
        {
            "id": comment.id,
            "body": comment.body,
            "createdAt": timestamp(comment.created),
            "updatedAt": timestamp(comment.created),
            "author": authors[comment.author_id],
        }
        for comment in comments
    ]
