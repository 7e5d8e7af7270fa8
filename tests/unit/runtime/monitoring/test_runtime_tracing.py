"""W3C trace contexts, and span export to a collector that may be slow, overloaded or down."""

from __future__ import annotations

import sys
import threading
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import ClassVar

import pytest
from flotta_cluster.trace_context import TraceContext, bounded_state, parse
from flotta_runtime.config.settings import TracedSettings
from flotta_runtime.config.settings_load import SettingsError, load_settings
from flotta_runtime.errors import StartupError
from flotta_runtime.monitoring import spans
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.monitoring.spans import SPANS_MAX, Tracer
from flotta_runtime.monitoring.tracing import open_tracer
from flotta_server.certificates import create_ca, issue
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExportResult
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tests.harness.network.certificates import Pair
from tests.harness.network.collector import running_collector

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
SAMPLED = f"00-{TRACE}-{PARENT}-01"


def test_context_is_parsed() -> None:
    assert parse(SAMPLED) == TraceContext(TRACE, PARENT, True)
    assert parse(f"00-{TRACE}-{PARENT}-00") == TraceContext(TRACE, PARENT, False)
    assert parse(f"00-{TRACE}-{PARENT}-03") == TraceContext(TRACE, PARENT, True), "other flags are for others"
    assert parse(f"cc-{TRACE}-{PARENT}-01-what-the-future-brings") == TraceContext(TRACE, PARENT, True)


@pytest.mark.parametrize(
    "text",
    [
        *("", "x", SAMPLED[:-1], SAMPLED + "-more", SAMPLED + "\n", " " + SAMPLED, SAMPLED.upper()),
        *(f"ff-{TRACE}-{PARENT}-01", f"00-{'0' * 32}-{PARENT}-01", f"00-{TRACE}-{'0' * 16}-01"),
        *(f"00-{TRACE}-{PARENT}", f"00{TRACE}{PARENT}01", f"00-{TRACE[:-1]}g-{PARENT}-01", f"00-{TRACE}-{PARENT}-٠١"),
    ],
)
def test_invalid_context_is_ignored(text: str) -> None:
    assert parse(text) is None


def test_trace_state_is_truncated_by_whole_members() -> None:
    members = [f"vendor{number}={'v' * 40}" for number in range(10)]
    assert bounded_state(",".join(members)) == ",".join(members)
    long = f"big={'x' * 200}"
    assert bounded_state(",".join([long, *members])) == ",".join(members), "the long ones go first"
    assert bounded_state(",".join([*members, *members])) == ",".join(members), "then the last ones"
    assert bounded_state("k=" + "x" * 600) == ""


@pytest.fixture(autouse=True)
def patient_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine takes its time."""
    monkeypatch.setattr(spans, "FLUSH_TIMEOUT_S", 60)


def record(tracer: Tracer | None, tracestate: str = "") -> None:
    assert tracer is not None
    span = tracer.begin("get", SAMPLED, tracestate)
    assert span is not None
    tracer.end(span, {})


def sent_and_dropped(metrics: Metrics) -> list[float | None]:
    return [metrics.registry.get_sample_value(f"flotta_trace_spans_{kind}_total") for kind in ("sent", "dropped")]


async def export_one(endpoint: str) -> list[float | None]:
    metrics = Metrics("test")
    tracer = open_tracer(endpoint, "gateway", metrics)
    record(tracer)
    await tracer.close()
    return sent_and_dropped(metrics)


async def test_a_span_arrives_with_its_ids_and_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "region=rome")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-team=shop")
    with running_collector() as collector:
        tracer = open_tracer(collector.endpoint, "storage", Metrics("test"), "node-1")
        span = tracer.begin("put", SAMPLED, "vendor=x")
        own = parse(tracer.traceparent(span))
        tracer.end(span, {"flotta.shard": "shard-3"}, "TIMEOUT")
        await tracer.close()
    ((resource, exported),) = collector.spans
    assert own == TraceContext(TRACE, exported.span_id.hex(), True)
    assert (exported.trace_id.hex(), exported.parent_span_id.hex()) == (TRACE, PARENT)
    assert (exported.name, exported.kind, exported.trace_state) == ("put", exported.SPAN_KIND_SERVER, "vendor=x")
    assert [(pair.key, pair.value.string_value) for pair in exported.attributes] == [("flotta.shard", "shard-3")]
    assert (exported.status.code, exported.status.message) == (exported.status.STATUS_CODE_ERROR, "TIMEOUT")
    expected = {"service.name": "flotta-storage", "service.instance.id": "node-1", "region": "rome"}
    assert expected.items() <= resource.items()
    assert collector.headers[0]["x-team"] == "shop"


def test_unsampled_requests_are_not_traced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", "always_on")
    tracer = Tracer(InMemorySpanExporter(), "gateway", new_processor=SimpleSpanProcessor)
    for text in ("", "nonsense", f"00-{TRACE}-{PARENT}-00"):
        assert tracer.begin("get", text) is None


def test_malformed_trace_states_do_not_flood_the_log(caplog: pytest.LogCaptureFixture) -> None:
    tracer = Tracer(InMemorySpanExporter(), "gateway", new_processor=SimpleSpanProcessor)
    for number in range(100):
        record(tracer, f"no member {number}")
    assert len(caplog.records) <= 2


class BlockedExporter(InMemorySpanExporter):
    """Exports nothing until it is released."""

    def __init__(self) -> None:
        super().__init__()
        self.released = threading.Event()

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        self.released.wait()
        return super().export(spans)


async def test_spans_beyond_the_limit_are_dropped_and_counted() -> None:
    exporter = BlockedExporter()
    metrics = Metrics("test")
    tracer = Tracer(exporter, "gateway")
    tracer.watch(metrics)
    for _ in range(SPANS_MAX + 10):
        record(tracer)
    assert sent_and_dropped(metrics) == [0, 10]
    exporter.released.set()
    await tracer.close()
    assert sent_and_dropped(metrics) == [len(exporter.get_finished_spans()), 10] == [SPANS_MAX, 10]


async def test_blocked_collector_does_not_block_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spans, "FLUSH_TIMEOUT_S", 0.05)
    exporter = BlockedExporter()
    tracer = Tracer(exporter, "gateway")
    record(tracer)
    await tracer.close()
    assert not exporter.get_finished_spans()
    exporter.released.set()


async def test_refused_spans_are_counted() -> None:
    with running_collector() as collector:
        collector.status = 400
        assert await export_one(collector.endpoint) == [0, 1]


async def test_collector_is_reached_without_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    with running_collector() as collector, running_collector() as proxy:
        monkeypatch.setenv("http_proxy", proxy.endpoint)
        monkeypatch.setenv("no_proxy", "")
        assert await export_one(collector.endpoint) == [1, 0]
    assert (len(collector.spans), len(proxy.spans)) == (1, 0)


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "OTEL_EXPORTER_OTLP_CERTIFICATE"])
async def test_collector_may_have_a_private_ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    ca = create_ca("test", datetime.now(UTC))
    pair = Pair(tmp_path / "collector.pem", tmp_path / "collector.pem")
    pair.cert.write_bytes(issue(ca, ["127.0.0.1"], datetime.now(UTC)))
    (tmp_path / "ca.pem").write_text(ca.certificate)
    monkeypatch.setenv(variable, str(tmp_path / "ca.pem"))
    with running_collector(pair) as collector:
        assert await export_one(collector.endpoint) == [1, 0]


@pytest.mark.parametrize("variable", ["OTEL_EXPORTER_OTLP_CERTIFICATE", "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"])
@pytest.mark.parametrize("name", ["missing.pem", "text.pem"])
def test_unusable_tls_file_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str, name: str) -> None:
    (tmp_path / "text.pem").write_text("no certificate")
    monkeypatch.setenv(variable, str(tmp_path / name))
    with pytest.raises(StartupError, match=f"{variable}: cannot load .*{name}"):
        open_tracer("https://collector.invalid/v1/traces", "gateway", Metrics("test"))


async def test_valid_client_certificate_is_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = datetime.now(UTC)
    (tmp_path / "client.pem").write_bytes(issue(create_ca("test", now), ["127.0.0.1"], now))
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", str(tmp_path / "client.pem"))
    with running_collector() as collector:
        assert await export_one(collector.endpoint) == [1, 0]


def test_invalid_limit_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "many")
    with pytest.raises(StartupError, match="OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT"):
        open_tracer("http://collector.invalid/v1/traces", "gateway", Metrics("test"))


async def test_malformed_header_is_not_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "Authorization: Bearer s3cret")
    with running_collector() as collector:
        await export_one(collector.endpoint)
    assert "name=value" in caplog.text
    assert "s3cret" not in caplog.text


def test_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "flotta_runtime.monitoring.otlp", None)
    assert open_tracer(None, "gateway", Metrics("test")) is None
    with pytest.raises(StartupError, match="otlp_endpoint needs the packages of the extra `tracing`"):
        open_tracer("http://collector.invalid/v1/traces", "gateway", Metrics("test"))


class Demo(TracedSettings):
    """A service that can be traced."""

    service: ClassVar[str] = "demo"


def test_collector_is_a_url_or_unset() -> None:
    def endpoint(text: str) -> str | None:
        names = {"KVDB_INTERNAL_GRPC_TOKEN": "t", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": text}
        return load_settings(Demo, [], names).otlp_endpoint

    assert endpoint("http://localhost:4318/v1/traces") == "http://localhost:4318/v1/traces"
    assert endpoint(" ") is None
    for wrong in ("localhost:4318", "ftp://x/", "http://", "file:///etc/passwd"):
        with pytest.raises(SettingsError, match="is not a valid URL"):
            endpoint(wrong)
