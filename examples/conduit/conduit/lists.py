"""The list pages: all articles, those of a tag, an author or a fan, the feed, and the popular tags."""

import asyncio
from dataclasses import dataclass
from typing import Annotated, TypeVar

from fastapi import APIRouter, Depends, HTTPException, Query
from flotta import AnyOf, AsyncIndex, key

from conduit import db, views
from conduit.auth import CurrentUser, Viewer
from conduit.views import Json

COUNT_MAX = 10_000  # offsets, and the first count of a list, take time in proportion to their size
router = APIRouter()
T = TypeVar("T")


@dataclass
class Page:
    limit: int
    offset: int


async def requested_page(
    limit: Annotated[int, Query(ge=1, le=100)] = 20, offset: Annotated[int, Query(ge=0, le=COUNT_MAX)] = 0
) -> Page:
    """A coroutine, because FastAPI runs any other dependency in a thread."""
    return Page(limit, offset)


RequestedPage = Annotated[Page, Depends(requested_page)]


async def newest(index: AsyncIndex[T], page: Page, *values: object) -> tuple[list[T], int]:
    async def read_page() -> list[T]:
        entries = index.scan(*values, reverse=True, limit=page.limit, offset=page.offset)
        return [entry.value async for entry in entries]

    rows, count = await asyncio.gather(read_page(), index.count(*values, limit=COUNT_MAX))
    return rows, count


async def written_by(username: str, page: Page) -> tuple[list[db.Article], int]:
    user = await db.users.index("username").get(username)
    if user is None:
        return [], 0
    return await newest(db.articles.index("by_author"), page, user.value.id)


async def favorited_by(username: str, page: Page) -> tuple[list[db.Article], int]:
    """A deleted article is left out at once, but counts until the worker has deleted its favorites."""
    user = await db.users.index("username").get(username)
    if user is None:
        return [], 0
    favorites, count = await newest(db.favorites.index("by_user"), page, user.value.id)
    entries = await db.articles.get_many(favorite.article_id for favorite in favorites)
    return [entry.value for entry in entries if entry is not None], count


@router.get("/articles")
async def list_articles(
    page: RequestedPage, viewer: Viewer, tag: str = "", author: str = "", favorited: str = ""
) -> Json:
    if sum(map(bool, (tag, author, favorited))) > 1:
        raise HTTPException(422, "give only one of tag, author and favorited")
    if tag:
        articles, count = await newest(db.articles.index("by_tag"), page, tag)
    elif author:
        articles, count = await written_by(author, page)
    elif favorited:
        articles, count = await favorited_by(favorited, page)
    else:
        articles, count = await newest(db.articles.index("by_date"), page)
    return {"articles": await views.previews(articles, viewer), "articlesCount": count}


@router.get("/articles/feed")
async def feed(page: RequestedPage, me: CurrentUser) -> Json:
    authors = [entry.value async for entry in db.follows.scan(key(tag=me.id))]
    articles, count = await newest(db.articles.index("by_author"), page, AnyOf(authors))
    return {"articles": await views.previews(articles, me), "articlesCount": count}


@router.get("/tags")
async def popular_tags() -> Json:
    entries = db.tags.index("by_use").scan(start=1, reverse=True, limit=20)
    return {"tags": [entry.key.decode() async for entry in entries]}
