"""The blog that both databases store. It is the same in every run."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import astuple
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import asyncpg
from conduit import db
from conduit.migrate import migrate
from flotta import Client, key

USERS = 200
FOLLOWS_PER_USER = 20
FAVORITES_PER_USER = 20
BODY_BYTES = 1_000
TAGS = [f"tag-{number}" for number in range(50)]
FIRST_DAY = datetime(2025, 1, 1, tzinfo=UTC)
FILL_MS_MAX = 120_000
SCHEMA = """
CREATE TABLE users (
    id text PRIMARY KEY, username text UNIQUE, email text UNIQUE, password_hash text, bio text, image text
);
CREATE TABLE articles (
    id text PRIMARY KEY, slug text UNIQUE, author_id text REFERENCES users, title text, description text, body text,
    tags text[], created timestamptz, updated timestamptz, favorites_count integer, last_comment_id integer
);
CREATE INDEX ON articles (created);
CREATE INDEX ON articles (author_id, created);
CREATE TABLE follows (user_id text REFERENCES users, author_id text REFERENCES users, PRIMARY KEY (user_id, author_id));
CREATE TABLE favorites (
    user_id text REFERENCES users, article_id text REFERENCES articles, article_created timestamptz,
    PRIMARY KEY (user_id, article_id)
);
CREATE INDEX ON favorites (user_id, article_created);
"""


class Follow(NamedTuple):
    user_id: str
    author_id: str


class Blog(NamedTuple):
    users: list[db.User]
    articles: list[db.Article]
    follows: list[Follow]
    favorites: list[db.Favorite]


def make_blog(article_count: int) -> Blog:
    chance = random.Random(0)
    users = [_make_user(number, chance) for number in range(USERS)]
    articles = [_make_article(number, chance.choice(users), chance) for number in range(article_count)]
    follows = [Follow(user.id, author.id) for user in users for author in chance.sample(users, FOLLOWS_PER_USER)]
    favorites = [
        db.Favorite(user.id, article.id, article.created)
        for user in users
        for article in chance.sample(articles, FAVORITES_PER_USER)
    ]
    counts = Counter(favorite.article_id for favorite in favorites)
    for article in articles:
        article.favorites_count = counts[article.id]
    return Blog(users, articles, follows, favorites)


def _make_user(number: int, chance: random.Random) -> db.User:
    name = f"user-{number}"
    password_hash = chance.randbytes(80).hex()
    return db.User(chance.randbytes(16).hex(), name, f"{name}@example.com", password_hash, f"About {name}")


def _make_article(number: int, author: db.User, chance: random.Random) -> db.Article:
    created = FIRST_DAY + timedelta(hours=number)
    return db.Article(
        id=chance.randbytes(16).hex(),
        slug=f"article-{number}",
        author_id=author.id,
        title=f"Article {number}",
        description=chance.randbytes(40).hex(),
        body=chance.randbytes(BODY_BYTES // 2).hex(),
        tags=sorted(chance.sample(TAGS, 3)),
        created=created,
        updated=created + timedelta(minutes=5),
    )


def store_in_flotta(blog: Blog, url: str) -> None:
    users = {user.id: user for user in blog.users}
    articles = {article.id: article for article in blog.articles}
    slugs = {article.slug: article.id for article in blog.articles}
    follows = {key(follow.author_id, tag=follow.user_id): follow.author_id for follow in blog.follows}
    favorites = {key(favorite.user_id, tag=favorite.article_id): favorite for favorite in blog.favorites}
    with Client(url, timeout_ms=FILL_MS_MAX) as client:
        migrate(client)
        client.table("users", db.User).put_many(users, atomic=False)
        client.table("articles", db.Article).put_many(articles, atomic=False)
        client.table("slugs", str).put_many(slugs, atomic=False)
        client.table("follows", str).put_many(follows, atomic=False)
        client.table("favorites", db.Favorite).put_many(favorites, atomic=False)


async def store_in_postgres(blog: Blog, url: str) -> None:
    connection = await asyncpg.connect(url, command_timeout=FILL_MS_MAX / 1000)
    try:
        await connection.execute(SCHEMA)
        await connection.copy_records_to_table("users", records=map(astuple, blog.users))
        await connection.copy_records_to_table("articles", records=map(astuple, blog.articles))
        await connection.copy_records_to_table("follows", records=blog.follows)
        await connection.copy_records_to_table("favorites", records=map(astuple, blog.favorites))
        await connection.execute("VACUUM ANALYZE")
    finally:
        await connection.close()
