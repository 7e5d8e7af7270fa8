"""The JSON of responses. A list reads the related rows of all its items together."""

import asyncio
from datetime import datetime
from typing import Any

from flotta import AsyncTable, key

from conduit import db

Json = dict[str, Any]


def timestamp(time: datetime) -> str:
    return time.isoformat(timespec="milliseconds")


async def existing(table: AsyncTable[Any], keys: list[bytes]) -> list[Any]:
    """The values of those keys that exist, in order."""
    return [entry.value for entry in await table.get_many(keys) if entry is not None]


async def profiles(user_ids: set[str], viewer: db.User | None) -> dict[str, Json]:
    follow_keys = [key(user_id, tag=viewer.id) for user_id in user_ids] if viewer else []
    users, followed = await asyncio.gather(
        existing(db.users, [user_id.encode() for user_id in user_ids]), existing(db.follows, follow_keys)
    )
    return {
        user.id: {"username": user.username, "bio": user.bio, "image": user.image, "following": user.id in followed}
        for user in users
    }


async def previews(articles: list[db.Article], viewer: db.User | None) -> list[Json]:
    favorite_keys = [key(viewer.id, tag=article.id) for article in articles] if viewer else []
    authors, favorites = await asyncio.gather(
        profiles({article.author_id for article in articles}, viewer), existing(db.favorites, favorite_keys)
    )
    favorited = {favorite.article_id for favorite in favorites}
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
