"""The comments of an article."""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Annotated

from fastapi import APIRouter, Body, HTTPException
from flotta import key
from pydantic import BaseModel, Field

from conduit import db, views
from conduit.articles import ByAnyone, ByUser, Transaction, load
from conduit.views import Json

router = APIRouter(prefix="/articles/{slug}/comments")


class NewComment(BaseModel):
    body: str = Field(min_length=1, max_length=10_000)


@router.get("")
async def list_comments(visit: ByAnyone) -> Json:
    comments = [entry.value async for entry in db.comments.scan(key(tag=visit.article_id))]
    return {"comments": await views.comments(comments, visit.viewer)}


@router.post("")
async def add_comment(visit: ByUser, comment: Annotated[NewComment, Body(embed=True)]) -> Json:
    article_id = visit.article_id
    me = visit.viewer

    async def add(t: Transaction) -> db.Comment:
        article = await load(t, article_id)
        added = db.Comment(article.last_comment_id + 1, me.id, comment.body, datetime.now(UTC))
        await t.update(article_id, lambda old: replace(old, last_comment_id=added.id))
        t.table(db.comments).put(key(added.id, tag=article_id), added)
        return added

    (view,) = await views.comments([await db.articles.transact(add)], me)
    return {"comment": view}


@router.delete("/{comment_id}", status_code=204)
async def delete_comment(visit: ByUser, comment_id: int) -> None:
    entry = await db.comments.get(key(comment_id, tag=visit.article_id))
    if entry is None:
        raise HTTPException(404, "comment not found")
    if entry.value.author_id != visit.viewer.id:
        raise HTTPException(403, "only its author can delete a comment")
    await db.comments.delete(entry.key)
