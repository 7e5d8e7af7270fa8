"""Secondary indexes in the console, over HTTP, and on the command line."""

import html
import json
import re
import shlex

import pytest
from click.testing import CliRunner
from flotta import Client, IndexField

from tests.harness.client.built_command_line import command_line
from tests.harness.waiting import wait_until

PAGE = "indexes?table=citizens&name=city"


@pytest.fixture(scope="module", autouse=True)
def citizens(cluster):
    with Client(cluster.endpoints()["gateway"], timeout_ms=60_000) as client:
        client.create_table("citizens", shards=2)
        table = client.table("citizens", dict)
        table.put_many({f"p{age}": {"city": "Oslo", "age": age} for age in range(105)})
        table.put_many({"nomad": {"age": -1}, "wrong": {"city": 5}, "<i>": {"city": '"><b>'}})
        table.create_index("city", [IndexField("city", str), IndexField("age", int)], strict=False)
        yield
        client.drop_table("citizens")


@pytest.fixture
def index(cluster):
    def run(line, code=0):
        words = ["index", *shlex.split(line), "--table", "citizens", "--gateway", cluster.endpoints()["gateway"]]
        result = CliRunner().invoke(command_line(), [*words, "--timeout", "60s"], catch_exceptions=False)
        assert result.exit_code == code, result.stderr
        return result

    return run


def keys_on(page):
    assert page.status_code == 200, page.text
    return [html.unescape(key) for key in re.findall(r'<bdi class="key">(.*?)</bdi>', page.text)]


def test_list_links_to_each_index(signed_in):
    page = signed_in.get("indexes?table=citizens").text
    assert f'href="{html.escape(PAGE)}"' in page and ">ready<" in page and "(int)" in page
    assert "has no indexes" in signed_in.get("indexes?table=default").text


def test_drop_names_the_indexes(signed_in):
    wait_until(lambda: "Its indexes will be dropped: city" in signed_in.get("drop-table?name=citizens").text)


def test_previous_page_of_a_query(signed_in):
    first = signed_in.get(f"{PAGE}&value0=Oslo")
    second = signed_in.get(html.unescape(re.search(r'rel="next" href="(.*?)"', first.text)[1]))
    previous = signed_in.get(html.unescape(re.search(r'rel="prev" href="(.*?)"', second.text)[1]))
    assert keys_on(previous) == keys_on(first) != keys_on(second)


@pytest.mark.parametrize(
    ("form", "arguments", "keys"),
    [
        ("value0=Oslo&value1=7", "Oslo 7", ["p7"]),
        ("value0=Oslo&value1=&start=9&end=11&order=descending", "Oslo --start 9 --end 11 --reverse", ["p10", "p9"]),
        ("value0=%5CN&end=0", r"'\N' --end 0", ["nomad"]),
        ("value0=%22Oslo%22&value1=7", "Oslo 7", ["p7"]),
        ("value0=%22%5C%22><b>%22", "'\"><b>'", ["<i>"]),
        ("value0=Rome", "Rome", []),
        ("prefix=%22", "--prefix '\"'", ["<i>"]),
        ("invalid=1", "--invalid", ["wrong"]),
    ],
)
def test_queries(signed_in, index, form, arguments, keys):
    assert keys_on(signed_in.get(f"{PAGE}&{form}")) == keys
    assert index(f"scan city {arguments} --keys-only").stdout.split() == keys


def test_next_page_keeps_the_query(signed_in, index):
    first = signed_in.get(f"{PAGE}&value0=Oslo&order=descending")
    (following,) = re.findall(r'rel="next" href="(.*?)"', first.text)
    assert keys_on(first) + keys_on(signed_in.get(html.unescape(following))) == [f"p{104 - n}" for n in range(105)]
    token = index("scan city Oslo --limit 104").stderr.split()[-1]
    assert json.loads(index(f"scan city Oslo --token={token} --json").stdout)["key"] == "p104"


@pytest.mark.parametrize(
    ("form", "cells"),
    [("value0=Oslo&value1=7", ['"Oslo"', "7"]), ("value0=%5CN", ["missing", "-1"]), ("invalid=1", ["5", "missing"])],
)
def test_results_show_the_indexed_fields(signed_in, form, cells):
    page = signed_in.get(f"{PAGE}&{form}").text
    shown = re.findall(r'<td class="field">(.*?)</td>', page)
    assert [html.unescape(re.sub("<.*?>", "", cell)).strip() for cell in shown] == cells
    assert '<th scope="col"><bdi>city</bdi></th><th scope="col"><bdi>age</bdi></th>' in page


def test_values_are_escaped_and_not_cached(signed_in):
    page = signed_in.get(f'{PAGE}&value0="><b>')
    assert keys_on(page) == ["<i>"] and "<b>" not in page.text and "<i>" not in page.text
    assert page.headers["cache-control"] == "no-store"


@pytest.mark.parametrize(
    ("address", "status", "message"),
    [
        (f"{PAGE}&value0=Oslo&value1=old", 400, "Field age: 'old' is not a valid int"),
        (f"{PAGE}&value0=Oslo&start=old", 400, "Range of age: 'old' is not a valid int"),
        (f"{PAGE}&value1=7", 400, "fill in the fields before it"),
        (f"{PAGE}&value0=Oslo&value1=7&end=9", 400, "all are filled in"),
        (f"{PAGE}&value0=Oslo&prefix=1", 400, "Prefix needs a string field"),
        (f"{PAGE}&prefix=O&end=P", 400, "not both"),
        (f"{PAGE}&page=AAAA", 400, "token"),
        (f"{PAGE}x", 404, "Index 'cityx' not found"),
        ("indexes?table=absent", 404, "absent"),
    ],
)
def test_form_explains_bad_input(signed_in, address, status, message):
    page = signed_in.get(address)
    assert page.status_code == status
    assert message in html.unescape(re.search(r'role="alert">(.*)', page.text)[1])


def test_invalid_rows_are_reported(signed_in, index):
    assert "which searches can miss" in signed_in.get(f"{PAGE}&value0=Rome").text
    for line in ("scan city Oslo", "scan city --count", "scan city --invalid", "create city city:str age:int"):
        assert index(line).stderr == ""


def test_field_options_and_console_times(signed_in, index, cluster):
    with Client(cluster.endpoints()["gateway"], timeout_ms=60_000) as client:
        row = {"tags": ["Red", "blue"], "price": "1.50", "seen": "2026-01-31T09:00Z"}
        client.table("citizens", dict).put("tagged", row)
        index("create tags tags:str:list:ignore_case price:decimal seen:datetime")
        assert "tags:str:list:ignore_case" in index("list").stdout
        assert index("scan tags RED 1.5 --keys-only").stdout == "tagged\n"
        assert "(list of str, ignoring case)" in signed_in.get("indexes?table=citizens").text
        for shown in ("2026-01-31 09:00:00 UTC", "2026-01-31 14:30:00 UTC%2B05:30"):
            page = signed_in.get(f"indexes?table=citizens&name=tags&value0=RED&value1=1.5&value2={shown}")
            assert keys_on(page) == ["tagged"]
            assert "can miss" not in page.text
        index("drop tags")
        client.table("citizens").delete("tagged")


def test_commands_create_list_and_drop(index):
    for _ in range(2):
        assert index("create age age:int=500 '$created'").stdout == "age is ready\n"
    listing = index("list").stdout  # narrow terminals wrap the fields
    assert re.search(r"age +age:int=500 .* no +ready", listing) and "$created:datetime" in listing
    assert index("scan age 500 --start 2020-01-01T00:00Z --count").stdout == "2\n"
    assert index("drop age").stdout == "age is dropped\n"
    assert [info["name"] for info in json.loads(index("list --json").stdout)] == ["city"]


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("create age age", 2, "needs a type"),
        ("create age age:int:set", 2, "use list or ignore_case"),
        ("create towns city:str --strict", 2, "b'wrong'"),
        ("scan city --prefix O --end P", 2, "cannot be combined"),
        ("create age age:number", 2, "str, int"),
        ("create age age:int=old", 2, "age: 'old' is not a valid int"),
        ("create city age:int", 3, "another definition"),
        ("create age age:int --unique", 3, "transaction"),
        ("scan city Oslo 7 --end 9", 2, "too many values"),
        ("scan city Oslo --invalid", 2, "omit VALUE"),
        ("scan absent", 1, "flotta index list"),
        ("drop absent", 1, "no index"),
    ],
)
def test_commands_explain_bad_input(index, line, code, message):
    assert message in index(line, code).stderr


@pytest.mark.parametrize(
    ("form", "cells", "arguments", "output"),
    [
        ("value0=Oslo&end=4&sum=age", ["4", "6"], "Oslo --end 4 --sum age --json", '{"sum": 6}\n'),
        ("prefix=%22&group_by=city", ['"><b>', "1"], "--prefix '\"' --count --group-by city", '"><b>\t1\n'),
        (
            "value0=%5CN&sum=age&group_by=city",
            [r"\N", "1", "-1"],
            r"'\N' --sum age --group-by city --json",
            '{"group": null, "sum": -1}\n',
        ),
    ],
)
def test_totals(signed_in, index, form, cells, arguments, output):
    page = signed_in.get(f"{PAGE}&{form}").text
    shown = re.findall(r'<td class="field">(?:<bdi>)?([^<]*)', page)
    assert list(map(html.unescape, shown)) == cells
    assert index(f"scan city {arguments}").stdout == output


def test_refused_totals(signed_in, index):
    page = signed_in.get(f"{PAGE}&sum=city")
    assert page.status_code == 400 and "an exact sum needs" in page.text
    assert "an exact sum needs" in index("scan city --sum city", 2).stderr
    assert "--group-by needs --sum" in index("scan city --group-by city", 2).stderr
    assert "--sum adds up all matching rows" in index("scan city --sum age --limit 1", 2).stderr
