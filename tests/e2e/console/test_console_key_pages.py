"""The key pages over HTTP: binary keys and values, invalid input, tokens, and read-only tables."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from urllib.parse import quote

import httpx
import pytest
from flotta import Client

from tests.harness.cluster.dev_process import Dev

LARGE_BYTES = 3 << 20  # more than other forms may have, and quick on a busy machine


class Visitor:
    """A signed-in user who submits forms as a browser does."""

    def __init__(self, cluster: Dev, secret: str = "") -> None:
        address = f"{cluster.endpoints()['admin']}/console/"
        self.http = httpx.Client(base_url=address, headers={"sec-fetch-site": "same-origin"}, timeout=60)
        secret = secret or (cluster.data / "admin-api-key").read_text().strip()
        assert self.http.post("sign-in", data={"secret": secret}).status_code == 303

    def see(self, page: str, status: int = 200) -> str:
        answer = self.http.get(page, follow_redirects=True)
        assert answer.status_code == status, answer.text
        return answer.text

    def save(self, page: str, status: int = 303, file: bytes | None = None, **typed: str) -> str:
        """Send the form of a page with what it has, but for the fields that are given."""
        fields = fields_of(self.see(page)) | typed
        parts = [(name, (None, value)) for name, value in fields.items()]
        files = [*parts, ("file", ("a file", file))] if file is not None else parts
        answer = self.http.post(page.partition("&written")[0], files=files)
        assert answer.status_code == status, answer.text
        return answer.text


@contextmanager
def visitor(cluster: Dev, secret: str = "") -> Iterator[Visitor]:
    found = Visitor(cluster, secret)
    with closing(found.http):
        yield found


def fields_of(page: str) -> dict[str, str]:
    """The fields of the form that saves a value, as a browser sends them."""
    form = page.partition('enctype="multipart/form-data"')[2]
    found = dict(re.findall(r'<input type="hidden" name="(\w+)" value="(.*?)">', form))
    found |= dict(re.findall(r'name="(life)" value="(\w+)" checked', form))
    if text := re.search(r"<textarea.*?>\n(.*?)</textarea>", form, re.DOTALL):
        found["value"] = text[1].replace("\r\n", "\n").replace("\r", "\n").replace("\n", "\r\n")
    return {name: html.unescape(value) for name, value in found.items()}


def place(table: str, key: bytes) -> str:
    return f"table={table}&key={quote(key, safe='')}"


@pytest.fixture(scope="module")
def client(cluster: Dev) -> Iterator[Client]:
    with Client(cluster.endpoints()["gateway"], timeout_ms=60_000) as found:
        yield found


@pytest.fixture(scope="module")
def admin(cluster: Dev) -> Iterator[Visitor]:
    with visitor(cluster) as found:
        yield found


@pytest.fixture(scope="module")
def table(client: Client) -> str:
    return client.create_table("key-pages", shards=2).name


KEYS = [
    b"\x00\x01",
    b"\xff\xfe=&%#?",
    b"<script>alert(1)</script>",
    "\u202egnp.exe".encode(),
    b"a+b c\\xff",
    b" ",
    b"k" * 1024,
    b"\xf0\x9f" * 512,
]


@pytest.mark.parametrize("key", KEYS, ids=range(len(KEYS)))
def test_a_key_of_any_bytes_is_created_found_and_deleted(
    admin: Visitor, client: Client, table: str, key: bytes
) -> None:
    admin.save(f"edit-key?table={table}&written=hex", key=key.hex(), key_written="hex", value="00 FF")
    entry = client.table(table).get(key)
    assert entry is not None
    assert entry.value == b"\x00\xff"
    listed = admin.see(f"keys?table={table}&prefix={quote(key)}")
    links = [html.unescape(link) for link in re.findall(r'href="(key\?.*?)"', listed)]
    assert links == [f"key?{place(table, key)}"]
    page = admin.see(links[0])
    assert "00000000  00 ff" in page
    assert "<script>alert" not in page + listed
    assert admin.http.post(f"delete-key?{place(table, key)}", data={"version": entry.version}).status_code == 303
    assert client.table(table).get(key) is None
    assert "Key not found" in admin.see(f"key?{place(table, key)}", 404)


@pytest.mark.parametrize("value", ["\na\r\nb\n\n", "\r\n", "a\rb\nc", "<b> &amp; </textarea>é\t", "\ufeffx"])
def test_text_is_stored_unchanged(admin: Visitor, client: Client, table: str, value: str) -> None:
    client.table(table).put("text", value, ttl_ms=3_600_000)
    before = client.table(table).get("text")
    admin.save(f"edit-key?{place(table, b'text')}")
    after = client.table(table).get("text")
    assert before is not None
    assert after is not None
    assert after.value == value.encode()
    assert after.version > before.version
    assert after.expire_time_ms == before.expire_time_ms


def test_ttl_can_be_changed_without_changing_the_value(admin: Visitor, client: Client, table: str) -> None:
    rows = client.table(table)
    rows.put("span", b"\x00")
    page = f"edit-key?{place(table, b'span')}&written=file"
    admin.save(page, life="after", number="2", unit="days")
    changed = rows.get("span")
    assert changed is not None
    assert (changed.value, changed.expire_time_ms > changed.update_time_ms) == (b"\x00", True)
    admin.save(page, life="keep")
    assert rows.get("span") == changed
    admin.save(page, life="never")
    changed = rows.get("span")
    assert changed is not None
    assert (changed.value, changed.expire_time_ms) == (b"\x00", 0)


def test_invalid_input_is_reported_and_stays_in_the_form(admin: Visitor, client: Client, table: str) -> None:
    new = f"edit-key?table={table}"
    for typed, problem in (
        ({"key": "", "value": "mine"}, "Enter a key"),
        ({"key": "0g", "key_written": "hex", "value": "mine"}, "is not a hex digit"),
        ({"key": "k" * 1025, "value": "mine"}, "the limit is 1024"),
        ({"key": "k", "value": "mine", "life": "after", "number": "soon"}, "is not a positive whole number"),
        ({"key": "k", "value": "mine", "version": "x"}, "form data is invalid"),
        ({"key": "k", "value": "mine", "version": str(1 << 64)}, "form data is invalid"),
        ({"key": "k", "value": "mine", "expires": "9" * 20}, "form data is invalid"),
    ):
        page = admin.save(new, 400, **typed)
        assert problem in page
        assert fields_of(page)["value"] == "mine"
    assert "hex digits" in admin.save(f"{new}&written=hex", 400, key="k", value="abc")
    assert "is not a hex digit" in admin.see(f"keys?table={table}&prefix=xy&written=hex", 400)
    assert "page link is invalid" in admin.see(f"keys?table={table}&page=%C3%A9", 400)
    assert "page_token is corrupt" in admin.see(f"keys?table={table}&page=AAAA", 400)
    assert "There is no table" in admin.see("keys?table=nowhere", 404)
    assert "There is no table" in admin.see("key?table=nowhere&key=k", 404)
    assert client.table(table).get("k") is None


@pytest.mark.parametrize(
    ("written", "value", "wanted", "note"),
    [
        ("hex", "00 ff", "text", "This value is not text."),
        ("hex", "61 0d 0a 62", "text", "would change the line endings"),
        ("text", "x" * 20_000, "hex", "Only values up to 16 KiB"),
    ],
    ids=["binary", "line endings", "large"],
)
def test_value_stays_in_its_format_if_another_would_change_it(
    admin: Visitor, table: str, written: str, value: str, wanted: str, note: str
) -> None:
    page = admin.save(f"edit-key?table={table}&written={written}", 200, value=value, format=wanted)
    assert note in page
    assert (fields_of(page)["written"], fields_of(page)["value"]) == (written, value)


def test_a_table_can_refuse_a_value(admin: Visitor, client: Client, cluster: Dev) -> None:
    name = client.create_table("key-pages-closed").name
    client.table(name).put("k", "old")
    client.set_table_options(name, value_bytes_max=5)
    page = admin.save(f"edit-key?{place(name, b'k')}", 413, value="longer")
    assert "the limit of table key-pages-closed is 5" in page
    assert fields_of(page)["value"] == "longer"
    client.set_table_options(name, read_only=True)
    page = admin.save(f"edit-key?{place(name, b'k')}", 412, value="new")
    assert "Table key-pages-closed is read-only." in page
    assert fields_of(page)["value"] == "new"


def test_large_value_can_be_uploaded_and_downloaded(admin: Visitor, client: Client, table: str) -> None:
    value = bytes(LARGE_BYTES)
    page = f"edit-key?{place(table, b'large')}&written=file"
    admin.save(page, file=value)
    assert admin.http.get(f"key-value?{place(table, b'large')}").content == value
    shown = admin.see(f"key?{place(table, b'large')}")
    assert "the first 16 KiB of 3.0 MiB" in shown
    assert len(shown) < 100_000
    assert "larger than 16 MiB" in admin.save(page, 413, file=bytes(20 << 20))
    assert "text is larger than 1 MiB" in admin.save(f"edit-key?table={table}", 413, key="k", value="x" * (1 << 20 | 1))
    client.table(table).delete("large")


def test_pagination_lists_each_key_once(admin: Visitor, client: Client, table: str) -> None:
    names = [f"many:{number:03}" for number in range(250)]
    client.table(table).put_many(dict.fromkeys(names, "12345"))
    found, page = [], f"keys?table={table}&prefix=many:"
    while page:
        text = admin.see(page)
        found += re.findall(r'<bdi class="key">(.*?)</bdi>', text)
        assert "5 bytes" in text
        following = re.search(r'rel="next" href="(.*?)"', text)
        page = html.unescape(following[1]) if following else ""
    assert found == names
    for start in (100, 0):
        text = admin.see(html.unescape(re.findall(r'rel="prev" href="(.*?)"', text)[0]))
        assert re.findall(r'<bdi class="key">(.*?)</bdi>', text) == names[start : start + 100]
    assert 'rel="prev"' not in text


def test_gateways_authorize_with_the_viewers_token(client: Client, cluster: Dev) -> None:
    name = client.create_table("key-pages-secret").name
    client.table(name).put("k", "hidden")
    key = place(name, b"k")
    token = cluster.cli("credential", "create", "key-reader").stdout.decode().strip()
    assert b"left out" not in cluster.cli("table", "list").stderr
    with ExitStack() as at_the_end:
        at_the_end.callback(cluster.cli, "credential", "grant", "anonymous", "admin", "--table", name)
        at_the_end.callback(cluster.cli, "credential", "drop", "key-reader")
        assert cluster.cli("credential", "grant", "key-reader", "read", "--table", name).returncode == 0
        assert cluster.cli("credential", "revoke", "anonymous", "--table", name).returncode == 0
        operator = at_the_end.enter_context(visitor(cluster))
        page = operator.see(f"key?{key}", 403)
        assert "This needs a token that has read on table key-pages-secret." in page
        assert "hidden</pre>" not in page
        queues = operator.see("queues")
        assert "Tables that you may not read are left out." in queues and "Enter a token" in queues
        assert "No jobs or consumers" not in queues
        for command in (("table", "list"), ("queue", "list"), ("queue", "workers"), ("queue", "stats", "mail")):
            ended = cluster.cli(*command, "--json")
            assert (ended.returncode, ended.stderr.count(b"tables that you may not read are left out")) == (0, 1)
            assert b"left out" not in ended.stdout
        assert operator.http.post("key-token", data={"token": "wrong", "to": f"key?{key}"}).status_code == 401
        answer = operator.http.post("key-token", data={"token": token, "to": f"key?{key}"})
        assert answer.headers["location"] == f"key?{key}"
        assert "hidden</pre>" in operator.see(f"key?{key}")
        assert "Activity" in operator.see("keys")  # the permissions of the admin key remain

        reader = at_the_end.enter_context(visitor(cluster, token))
        for page, opened in ((f"key?{key}", f"key?{key}"), ("nodes", "keys")):
            answer = reader.http.post("sign-in", data={"secret": token, "to": page})
            assert answer.headers["location"] == opened
        assert "hidden</pre>" in reader.see(f"key?{key}")
        offered = reader.see(f"key?{key}") + reader.see(f"keys?table={name}")
        assert not re.search(r'href="(edit-key|delete-key|\.")', offered)
        for form in ("edit-key", "delete-key"):
            assert "lacks write on table" in reader.see(f"{form}?{key}", 403)
        refused = reader.http.post(f"edit-key?{key}", files={"value": (None, "mine")})
        assert refused.status_code == 403
        page = refused.text
        assert "Credential key-reader lacks write on table key-pages-secret." in page
        assert fields_of(page)["value"] == "mine"

        assert cluster.cli("credential", "rotate", "key-reader").returncode == 0
        assert "may have been revoked" in operator.see(f"key?{key}", 401)
        assert reader.http.get("keys").status_code == 401
        typed = {"version": (None, "1"), "written": (None, "text"), "value": (None, "typed before")}
        page = reader.http.post(f"edit-key?{key}", files=typed)
        assert (page.status_code, fields_of(page.text)["value"]) == (401, "typed before")


def test_browsers_do_not_cache_values(admin: Visitor, client: Client, table: str) -> None:
    client.table(table).put("secret", "of the last user")
    for page in ("keys", "key", "edit-key", "key-value"):
        answer = admin.http.get(f"{page}?{place(table, b'secret')}")
        assert (answer.status_code, answer.headers["cache-control"]) == (200, "no-store"), page
