"""Single articles: writing, editing, deleting and favoriting. An article keeps its slug, so that links stay valid."""

import re
import secrets
from dataclasses import replace
from datetime import UTC, datetime
from typing import Annotated
from uuid import uuid4

from fastapi import APIRouter, Body, Depends, HTTPException
from flotta import AsyncTransaction, key
from pydantic import BaseModel, Field

from conduit import db, views
from conduit.auth import CurrentUser, Viewer
from conduit.views import Json

RESERVED_SLUGS = {"feed"}  # the path of another endpoint
router = APIRouter(prefix="/articles")
Line = Annotated[str, Field(min_length=1, max_length=200)]
Text = Annotated[str, Field(min_length=1, max_length=200_000)]
TagName = Annotated[str, Field(min_length=1, max_length=40)]
Transaction = AsyncTransaction[db.Article]


class Draft(BaseModel):
    title: Line
    description: Line
    body: Text
    tags: set[TagName] = Field(default_factory=set, alias="tagList", max_length=20)


class Edit(BaseModel):
    title: Line = ""
    description: Line = ""
    body: Text = ""


async def find_id(slug: str) -> str:
    entry = await db.slugs.get(slug)
    if entry is None:
        raise HTTPException(404, "article not found")
    return entry.value


ArticleId = Annotated[str, Depends(find_id)]


async def load(t: Transaction, article_id: str, author: db.User | None = None) -> db.Article:
    """With `author`, the article must be theirs."""
    entry = await t.get(article_id)
    if entry is None:
        raise HTTPException(404, "article not found")
    if author is not None and entry.value.author_id != author.id:
        raise HTTPException(403, "only its author can change an article")
    return entry.value


async def claim_slug(t: Transaction, title: str, article_id: str) -> str:
    slugs = t.table(db.slugs)
    base = "-".join(re.findall(r"\w+", title.lower())) or "article"
    slug = base
    while slug in RESERVED_SLUGS or await slugs.get(slug) is not None:
        slug = f"{base}-{secrets.token_hex(3)}"
    slugs.put(slug, article_id)
    return slug


@router.post("", status_code=201)
async def create_article(article: Annotated[Draft, Body(embed=True)], me: CurrentUser) -> Json:
    article_id = uuid4().hex
    now = datetime.now(UTC)

    async def create(t: Transaction) -> db.Article:
        created = db.Article(
            id=article_id,
            slug=await claim_slug(t, article.title, article_id),
            author_id=me.id,
            title=article.title,
            description=article.description,
            body=article.body,
            tags=sorted(article.tags),
            created=now,
            updated=now,
        )
        t.put(article_id, created)
        t.enqueue(db.tag_changes, db.TagChange(created.tags, by=1))
        return created

    return await views.article(await db.articles.transact(create), me)


@router.get("/{slug}")
async def get_article(article_id: ArticleId, viewer: Viewer) -> Json:
    entry = await db.articles.get(article_id)
    if entry is None:
        raise HTTPException(404, "article not found")
    return await views.article(entry.value, viewer)


@router.put("/{slug}")
async def edit_article(me: CurrentUser, article_id: ArticleId, article: Annotated[Edit, Body(embed=True)]) -> Json:
    changes = article.model_dump(exclude_unset=True) | {"updated": datetime.now(UTC)}

    async def edit(t: Transaction) -> db.Article:
        await t.update(article_id, lambda stored: replace(stored, **changes))
        return await load(t, article_id, author=me)  # if this raises, nothing is written

    return await views.article(await db.articles.transact(edit), me)


@router.delete("/{slug}", status_code=204)
async def delete_article(me: CurrentUser, article_id: ArticleId) -> None:
    async def delete(t: Transaction) -> None:
        article = await load(t, article_id, author=me)
        t.delete(article_id)
        t.table(db.slugs).delete(article.slug)
        t.enqueue(db.deleted_articles, article_id)
        t.enqueue(db.tag_changes, db.TagChange(article.tags, by=-1))

    await db.articles.transact(delete)


@router.post("/{slug}/favorite")
async def favorite(me: CurrentUser, article_id: ArticleId) -> Json:
    async def add(t: Transaction) -> db.Article:
        article = await load(t, article_id)
        favorites = t.table(db.favorites)
        pair = key(me.id, tag=article_id)
        if await favorites.get(pair) is None:
            favorites.put(pair, db.Favorite(me.id, article_id, article.created))
            await t.update(article_id, lambda old: replace(old, favorites_count=old.favorites_count + 1))
        return await load(t, article_id)

    return await views.article(await db.articles.transact(add), me)


@router.delete("/{slug}/favorite")
async def unfavorite(me: CurrentUser, article_id: ArticleId) -> Json:
    async def remove(t: Transaction) -> db.Article:
        favorites = t.table(db.favorites)
        pair = key(me.id, tag=article_id)
        if await favorites.get(pair) is not None:
            favorites.delete(pair)
            await t.update(article_id, lambda old: replace(old, favorites_count=old.favorites_count - 1))
        return await load(t, article_id)

    return await views.article(await db.articles.transact(remove), me)
