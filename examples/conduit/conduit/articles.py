"""Single articles: writing, editing, deleting and favoriting. An article keeps its slug, so that links stay valid."""

import re
import secrets
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Annotated
from uuid import uuid4

from fastapi import APIRouter, Body, Depends, Header, HTTPException
from flotta import AsyncTransaction, Entry, key
from pydantic import BaseModel, Field

from conduit import db, views
from conduit.auth import CurrentUser, token_subject, user_in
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


@dataclass
class Visit:
    """The article that a request names, and the user who sends it."""

    article_id: str
    viewer: db.User | None


@dataclass
class UserVisit(Visit):
    viewer: db.User


def id_in(slug: Entry[str] | None) -> str:
    if slug is None:
        raise HTTPException(404, "article not found")
    return slug.value


async def user_visit(slug: str, authorization: Annotated[str, Header()] = "") -> UserVisit:
    if not authorization:
        raise HTTPException(401, "log in first")
    user, named = await db.client.get_all((db.users, token_subject(authorization)), (db.slugs, slug))
    viewer = user_in(user)
    return UserVisit(id_in(named), viewer)


async def any_visit(slug: str, authorization: Annotated[str, Header()] = "") -> Visit:
    if authorization:
        return await user_visit(slug, authorization)
    return Visit(id_in(await db.slugs.get(slug)), None)


ByAnyone = Annotated[Visit, Depends(any_visit)]
ByUser = Annotated[UserVisit, Depends(user_visit)]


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
async def get_article(visit: ByAnyone) -> Json:
    entry = await db.articles.get(visit.article_id)
    if entry is None:
        raise HTTPException(404, "article not found")
    return await views.article(entry.value, visit.viewer)


@router.put("/{slug}")
async def edit_article(visit: ByUser, article: Annotated[Edit, Body(embed=True)]) -> Json:
    changes = article.model_dump(exclude_unset=True) | {"updated": datetime.now(UTC)}

    async def edit(t: Transaction) -> db.Article:
        await t.update(visit.article_id, lambda stored: replace(stored, **changes))
        return await load(t, visit.article_id, author=visit.viewer)  # if this raises, nothing is written

    return await views.article(await db.articles.transact(edit), visit.viewer)


@router.delete("/{slug}", status_code=204)
async def delete_article(visit: ByUser) -> None:
    async def delete(t: Transaction) -> None:
        article = await load(t, visit.article_id, author=visit.viewer)
        t.delete(article.id)
        t.table(db.slugs).delete(article.slug)
        t.enqueue(db.deleted_articles, article.id)
        t.enqueue(db.tag_changes, db.TagChange(article.tags, by=-1))

    await db.articles.transact(delete)


@router.post("/{slug}/favorite")
async def favorite(visit: ByUser) -> Json:
    article_id = visit.article_id
    pair = key(visit.viewer.id, tag=article_id)

    async def add(t: Transaction) -> db.Article:
        article, existing = await t.get_all((db.articles, article_id), (db.favorites, pair))
        if article is not None and existing is None:
            t.table(db.favorites).put(pair, db.Favorite(visit.viewer.id, article_id, article.value.created))
            await t.update(article_id, lambda old: replace(old, favorites_count=old.favorites_count + 1))
        return await load(t, article_id)

    return await views.article(await db.articles.transact(add), visit.viewer)


@router.delete("/{slug}/favorite")
async def unfavorite(visit: ByUser) -> Json:
    article_id = visit.article_id
    pair = key(visit.viewer.id, tag=article_id)

    async def remove(t: Transaction) -> db.Article:
        _, existing = await t.get_all((db.articles, article_id), (db.favorites, pair))
        if existing is not None:
            t.table(db.favorites).delete(pair)
            await t.update(article_id, lambda old: replace(old, favorites_count=old.favorites_count - 1))
        return await load(t, article_id)

    return await views.article(await db.articles.transact(remove), visit.viewer)
