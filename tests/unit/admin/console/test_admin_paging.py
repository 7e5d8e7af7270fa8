"""Links between the pages of a scan."""

from __future__ import annotations

from urllib.parse import parse_qsl

from flotta_admin.console.views.paging import PageLinks, page_links, parse_page_token

FIRST = "keys?table=t"


def query_of(link: str) -> dict[str, str]:
    return dict(parse_qsl(link.partition("?")[2]))


def test_long_way_back_stays_short_and_skips_no_page() -> None:
    tokens = [b"%0100d" % number for number in range(100)]
    link = FIRST
    for token in tokens:
        link = page_links(FIRST, query_of(link), token).following
    assert len(link) < 4_000
    visited = []
    links = PageLinks(previous=link)
    while links.previous:
        visited.append(parse_page_token(query_of(links.previous)["page"]))
        links = page_links(FIRST, query_of(links.previous), b"")
    assert len(visited) > 20
    assert visited == tokens[::-1][: len(visited)]
    assert links.first == FIRST
