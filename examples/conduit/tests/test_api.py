from concurrent.futures import ThreadPoolExecutor

import pytest
from conduit import db, jobs  # noqa: F401  (importing jobs registers the handlers)
from flotta import key, observers
from flotta.testing import run_jobs
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter


def publish(web, author, title, *tags):
    draft = {"title": title, "description": "About it", "body": "All about it", "tagList": tags}
    return web.post("/articles", json={"article": draft}, headers=author).json()["article"]["slug"]


def listed(web, path, viewer=None):
    page = web.get(path, headers=viewer).json()
    return [article["slug"] for article in page["articles"]], page["articlesCount"]


def test_email_is_unique_and_can_change(web, ann, bob):
    taken = web.put("/user", json={"user": {"email": "ANN@example.com"}}, headers=bob)
    assert taken.json() == {"errors": {"body": ["email is already taken"]}}
    web.put("/user", json={"user": {"email": "robert@example.com"}}, headers=bob)
    login = {"email": "robert@example.com", "password": "correct horse"}
    assert web.post("/users/login", json={"user": login}).json()["user"]["username"] == "bob"
    assert web.post("/users/login", json={"user": login | {"password": "wrong"}}).status_code == 401


def test_lists_show_the_newest_article_first(web, ann, bob):
    publish(web, ann, "One", "cats")
    publish(web, bob, "Two", "cats", "dogs")
    publish(web, ann, "Three")
    assert listed(web, "/articles") == (["three", "two", "one"], 3)
    assert listed(web, "/articles?offset=1&limit=1") == (["two"], 3)
    assert listed(web, "/articles?tag=cats") == (["two", "one"], 2)
    assert listed(web, "/articles?author=ann") == (["three", "one"], 2)
    assert web.get("/articles?offset=-1").status_code == 422
    run_jobs()
    assert web.get("/tags").json() == {"tags": ["cats", "dogs"]}


def test_list_makes_four_calls_however_long_it_is(web, ann, bob):
    for author in (ann, bob, ann):
        publish(web, author, "One more")
        with observers.record_calls() as calls:
            web.get("/articles", headers=bob)
        assert len(calls) == 4, calls


@pytest.fixture
def exporter():
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)  # FastAPI then creates its own spans
    observers.start_tracing()
    yield exporter
    observers.stop_tracing()
    provider.shutdown()


def test_request_is_one_trace(web, ann, exporter):
    publish(web, ann, "One")
    exporter.clear()
    web.get("/articles", headers=ann)
    spans = exporter.get_finished_spans()
    (root,) = [span for span in spans if span.parent is None]
    assert root.name == "GET /api/articles"
    assert {span.context.trace_id for span in spans} == {root.context.trace_id}
    assert sorted(span.name for span in spans if span.kind is trace.SpanKind.CLIENT) == [
        "get users",
        "get_all",
        "index.count articles",
        "index.scan articles",
    ]


def test_feed_has_the_followed_authors(web, ann, bob):
    for author, title in ((ann, "One"), (bob, "Two"), (ann, "Three")):
        publish(web, author, title)
    assert listed(web, "/articles/feed", bob) == ([], 0)
    assert web.post("/profiles/ann/follow", headers=bob).json()["profile"]["following"]
    web.post("/profiles/bob/follow", headers=bob)
    assert listed(web, "/articles/feed?limit=2", bob) == (["three", "two"], 3)
    web.delete("/profiles/ann/follow", headers=bob)
    assert listed(web, "/articles/feed", bob) == (["two"], 1)


def test_feed_works_at_the_limit_of_follows(web, flotta_client, ann, bob):
    bob_id = flotta_client.table("users", db.User).index("username").get("bob").value.id
    flotta_client.table("follows", str).put_many({key(str(n), tag=bob_id): str(n) for n in range(999)})
    publish(web, ann, "One")
    assert web.post("/profiles/ann/follow", headers=bob).status_code == 200
    assert web.post("/profiles/bob/follow", headers=bob).status_code == 422
    assert listed(web, "/articles/feed", bob) == (["one"], 1)


def test_concurrent_articles_get_different_slugs(web, ann):
    with ThreadPoolExecutor(8) as pool:
        slugs = set(pool.map(lambda _: publish(web, ann, "Hello"), range(8)))
    assert len(slugs) == 8
    assert "hello" in slugs
    assert publish(web, ann, "Feed").startswith("feed-")


def test_favorite_counts_once(web, ann, bob):
    publish(web, ann, "One")
    with ThreadPoolExecutor(6) as pool:
        replies = pool.map(lambda fan: web.post("/articles/one/favorite", headers=fan), [ann, bob] * 3)
    assert all(reply.json()["article"]["favorited"] for reply in replies)
    assert web.delete("/articles/one/favorite", headers=ann).json()["article"]["favoritesCount"] == 1
    assert listed(web, "/articles?favorited=bob") == (["one"], 1)
    assert listed(web, "/articles?favorited=ann") == ([], 0)


def test_only_the_author_makes_changes(web, ann, bob):
    publish(web, ann, "One")
    web.post("/articles/one/comments", json={"comment": {"body": "Thanks"}}, headers=ann)
    assert web.put("/articles/one", json={"article": {"body": "Edited"}}, headers=ann).status_code == 200
    assert web.put("/articles/one", json={"article": {"body": "Spam"}}, headers=bob).status_code == 403
    assert web.delete("/articles/one", headers=bob).status_code == 403
    assert web.delete("/articles/one/comments/1", headers=bob).status_code == 403
    assert web.delete("/articles/one").status_code == 401
    assert web.get("/articles/one").json()["article"]["body"] == "Edited"


def test_article_is_deleted_with_its_children(web, flotta_client, ann):
    for slug in (publish(web, ann, "One", "cats"), publish(web, ann, "Two", "dogs")):
        web.post(f"/articles/{slug}/favorite", headers=ann)
        web.post(f"/articles/{slug}/comments", json={"comment": {"body": slug}}, headers=ann)
    web.delete("/articles/one", headers=ann)
    assert web.get("/articles/one/comments").status_code == 404
    run_jobs()
    assert [entry.value.body for entry in flotta_client.table("comments", db.Comment).scan()] == ["two"]
    assert listed(web, "/articles?favorited=ann") == (["two"], 1)
    assert web.get("/tags").json() == {"tags": ["dogs"]}
