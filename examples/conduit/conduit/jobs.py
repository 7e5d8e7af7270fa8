"""The background jobs, for `flotta worker conduit.jobs`."""

from flotta import AsyncJob, AsyncTransaction, key

from conduit import db


@db.deleted_articles.handler(concurrency=4)
async def delete_children(job: AsyncJob[str]) -> None:
    await db.comments.delete_range(key(tag=job.value))
    await db.favorites.delete_range(key(tag=job.value))


@db.tag_changes.handler()
async def count_tags(job: AsyncJob[db.TagChange]) -> None:
    """A popular tag is a hot key, so authors do not wait for it. `t.ack` applies each change exactly once."""

    async def count(t: AsyncTransaction[db.Tag]) -> None:
        for name in job.value.tags:
            await t.update(name, lambda tag: db.Tag(tag.articles + job.value.by), default=db.Tag(0))
        t.ack(job)

    await db.tags.transact(count)
