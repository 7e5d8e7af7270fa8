"""Four of Conduit's endpoints on PostgreSQL, with the example's middleware, tokens, paging and JSON.

Like the example, it loads the user of each request, stores each article's number of favorites, and caches nothing.
Where the example reads the user together with other rows, this does too.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import asyncpg
from conduit.auth import token_subject
from conduit.db import User
from conduit.lists import COUNT_MAX, RequestedPage
from conduit.views import Json, timestamp
from fastapi import Depends, FastAPI, Header, HTTPException
from fastapi.middleware.cors import CORSMiddleware

CONNECTIONS = 32
SETTINGS = {"plan_cache_mode": "force_generic_plan"}  # or each page is planned again, which doubles its cost
# $1 is the viewer's id in all queries.
PREVIEW = """
    a.slug, a.title, a.description, a.tags, a.created, a.updated, a.favorites_count, u.username, u.bio, u.image,
    EXISTS (SELECT FROM favorites WHERE user_id = $1 AND article_id = a.id) AS favorited,
    EXISTS (SELECT FROM follows WHERE user_id = $1 AND author_id = a.author_id) AS following
"""
ARTICLE = f"""
    SELECT me AS viewer, {PREVIEW}, a.body FROM users me
    LEFT JOIN (articles a JOIN users u ON u.id = a.author_id) ON a.slug = $2 WHERE me.id = $1
"""
FAVORITE = """
    WITH added AS (
        INSERT INTO favorites SELECT me.id, a.id, a.created FROM users me, articles a WHERE me.id = $1 AND a.slug = $2
        ON CONFLICT DO NOTHING RETURNING article_id
    )
    UPDATE articles SET favorites_count = favorites_count + 1 WHERE id = (SELECT article_id FROM added)
"""
FOLLOWED_ARTICLES = "articles WHERE author_id IN (SELECT author_id FROM follows WHERE user_id = $1)"


def page_query(source: str) -> str:
    return f"""
        SELECT {PREVIEW} FROM (SELECT * FROM {source} ORDER BY created DESC LIMIT $2 OFFSET $3) a
        JOIN users u ON u.id = a.author_id ORDER BY a.created DESC
    """


def count_query(source: str) -> str:
    return f"SELECT count(*) FROM (SELECT FROM {source} LIMIT {COUNT_MAX}) counted"


async def keep_session(connection: asyncpg.Connection) -> None:
    """No request changes its session, so the pool's reset query would be a wasted round trip."""


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with asyncpg.create_pool(
        os.environ["BENCH_POSTGRES_URL"],
        min_size=CONNECTIONS,
        max_size=CONNECTIONS,
        reset=keep_session,
        server_settings=SETTINGS,
    ) as pool:
        app.state.pool = pool
        yield


app = FastAPI(lifespan=lifespan)
app.add_middleware(CORSMiddleware, allow_origins=["*"], allow_methods=["*"], allow_headers=["*"])


async def current_user(authorization: Annotated[str, Header()]) -> User:
    row = await app.state.pool.fetchrow("SELECT * FROM users WHERE id = $1", token_subject(authorization))
    if row is None:
        raise HTTPException(401, "the token's user does not exist")
    return User(*row)


CurrentUser = Annotated[User, Depends(current_user)]


def preview(row: asyncpg.Record) -> Json:
    return {
        "slug": row["slug"],
        "title": row["title"],
        "description": row["description"],
        "tagList": row["tags"],
        "createdAt": timestamp(row["created"]),
        "updatedAt": timestamp(row["updated"]),
        "favorited": row["favorited"],
        "favoritesCount": row["favorites_count"],
        "author": {name: row[name] for name in ("username", "bio", "image", "following")},
    }


@app.get("/api/articles")
async def list_articles(page: RequestedPage, me: CurrentUser) -> Json:
    async with app.state.pool.acquire() as connection:
        rows = await connection.fetch(page_query("articles"), me.id, page.limit, page.offset)
        count = await connection.fetchval(count_query("articles"))
    return {"articles": [preview(row) for row in rows], "articlesCount": count}


@app.get("/api/articles/feed")
async def feed(page: RequestedPage, me: CurrentUser) -> Json:
    async with app.state.pool.acquire() as connection:
        rows = await connection.fetch(page_query(FOLLOWED_ARTICLES), me.id, page.limit, page.offset)
        count = await connection.fetchval(count_query(FOLLOWED_ARTICLES), me.id)
    return {"articles": [preview(row) for row in rows], "articlesCount": count}


async def read_article(user_id: str, slug: str) -> Json:
    row = await app.state.pool.fetchrow(ARTICLE, user_id, slug)
    if row is None:
        raise HTTPException(401, "the token's user does not exist")
    if row["slug"] is None:
        raise HTTPException(404, "article not found")
    return {"article": preview(row) | {"body": row["body"]}}


@app.get("/api/articles/{slug}")
async def get_article(slug: str, authorization: Annotated[str, Header()]) -> Json:
    return await read_article(token_subject(authorization), slug)


@app.post("/api/articles/{slug}/favorite")
async def favorite(slug: str, authorization: Annotated[str, Header()]) -> Json:
    user_id = token_subject(authorization)
    await app.state.pool.execute(FAVORITE, user_id, slug)
    return await read_article(user_id, slug)
