"""Links between the pages of a scan. Its tokens lead only forward, so each link also has those of earlier pages."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import urlencode

from flotta_cluster.errors import InvalidArgument

FIELDS: Final = ("page", "earlier")
EARLIER_CHARS_MAX: Final = 3_000  # nginx takes URLs of 8 KiB, and the rest may name a long key twice
_FIRST: Final = "0"  # stands for the first page, which has no token


class PageLinks(NamedTuple):
    """The links from one page to others; empty: there is no such page, or it is this one."""

    first: str = ""
    previous: str = ""
    following: str = ""


def page_links(first: str, query: Mapping[str, str], next_token: bytes) -> PageLinks:
    """The links of one page. `first`: the link to the first page. `query`: that of this page's URL."""
    page = query.get("page", "")
    earlier = [token for token in query.get("earlier", "").split(".") if token]
    following = _link(first, [*earlier, page or _FIRST, urlsafe_b64encode(next_token).decode()]) if next_token else ""
    if not page:
        return PageLinks(following=following)
    return PageLinks(first, _link(first, earlier) if earlier else "", following)


def parse_page_token(page: str) -> bytes:
    try:
        return urlsafe_b64decode(page.encode("ascii"))
    except ValueError as error:
        raise InvalidArgument("This page link is invalid. Start again from the first page.") from error


def _link(first: str, tokens: Sequence[str]) -> str:
    """The link to the last of these pages, with as many of the others as fit."""
    if tokens[-1] == _FIRST:
        return first
    earlier = ".".join(tokens[:-1])
    if len(earlier) > EARLIER_CHARS_MAX:
        earlier = earlier[-EARLIER_CHARS_MAX:].partition(".")[2]
    return f"{first}&{urlencode({'page': tokens[-1], 'earlier': earlier})}"
