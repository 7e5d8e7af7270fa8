"""Template filters that format numbers, times and sizes. Pure."""

from __future__ import annotations

from datetime import UTC, datetime

from flotta_cluster.queues.limits import HasLimits, JobRate
from flotta_cluster.text_format import byte_size, count, duration
from markupsafe import Markup, escape


def job_rate(queue: HasLimits) -> str:
    return str(JobRate(queue.rate_jobs, queue.rate_ms))


def number(value: float) -> str:
    return f"{value:,}"


def moment(time_ms: int) -> Markup:
    """A time in UTC, which `console.js` shows in the viewer's zone if that is wanted."""
    at = datetime.fromtimestamp(time_ms / 1000, UTC)
    return Markup('<time datetime="{}Z">{} UTC</time>').format(f"{at:%Y-%m-%dT%H:%M:%S}", f"{at:%Y-%m-%d %H:%M:%S}")


def prose(text: str) -> Markup:
    """A sentence, with what stands between backticks as code."""
    pieces = text.split("`")
    if len(pieces) % 2 == 0:
        return escape(text)
    shown = (Markup("<code>{}</code>").format(piece) if n % 2 else escape(piece) for n, piece in enumerate(pieces))
    return Markup("").join(shown)


def shorten(text: str, chars_max: int) -> str:
    """JSON can contain lone surrogates, which a page cannot, so they are escaped."""
    if len(text) > chars_max:
        text = text[: chars_max - 1] + "…"
    return text.encode(errors="backslashreplace").decode()


def figure(value: float | None, unit: str) -> str:
    """A value of a plot. `unit`: "bytes", "ms", "%", or what follows the number."""
    if value is None:
        return "–"
    if unit == "bytes":
        return byte_size(value)
    if unit == "ms" and abs(value) >= 1000:
        value, unit = value / 1000, "s"
    return f"{value:,.4g}" + (f" {unit}" if unit in ("ms", "s", "%") else unit)


FILTERS = {
    "number": number,
    "size": byte_size,
    "moment": moment,
    "duration": duration,
    "job_rate": job_rate,
    "count": count,
    "figure": figure,
    "prose": prose,
}
