"""The stored models, and their tables and queues."""

from dataclasses import dataclass
from datetime import datetime

from flotta import AsyncClient


@dataclass
class User:
    id: str
    username: str
    email: str
    password_hash: str
    bio: str | None = None
    image: str | None = None


@dataclass
class Article:
    id: str
    slug: str
    author_id: str
    title: str
    description: str
    body: str
    tags: list[str]
    created: datetime
    updated: datetime
    favorites_count: int = 0
    last_comment_id: int = 0


@dataclass
class Favorite:
    user_id: str
    article_id: str
    article_created: datetime


@dataclass
class Comment:
    id: int
    author_id: str
    body: str
    created: datetime


@dataclass
class Tag:
    articles: int


@dataclass
class TagChange:
    tags: list[str]
    by: int


client = AsyncClient()
users = client.table("users", User)  # by id
articles = client.table("articles", Article)  # by id
slugs = client.table("slugs", str)  # an article's id, by its slug
follows = client.table("follows", str)  # an author's id, by key(author id, tag=follower id)
favorites = client.table("favorites", Favorite)  # by key(user id, tag=article id)
comments = client.table("comments", Comment)  # by key(comment id, tag=article id)
tags = client.table("tags", Tag)  # by name
deleted_articles = client.queue("deleted-articles", str)
tag_changes = client.queue("tag-changes", TagChange)
