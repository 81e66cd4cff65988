"""OpenTelemetry's instrumentation of httpx sees the client's requests. A node answers with the trace id that it got."""

from collections.abc import Callable, Iterator

import pytest
from cluster import Cluster
from opentelemetry.instrumentation.httpx import HTTPXClientInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from relay import silent

from rondo import Client, Value


@pytest.fixture
def spans() -> InMemorySpanExporter:
    return InMemorySpanExporter()


@pytest.fixture
def trace_id(spans: InMemorySpanExporter) -> Iterator[str]:
    """That of the span in which the test runs."""
    provider, instrumentor = TracerProvider(), HTTPXClientInstrumentor()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    instrumentor.instrument(tracer_provider=provider)
    with provider.get_tracer(__name__).start_as_current_span("checkout") as span:
        yield f"{span.get_span_context().trace_id:032x}"
    instrumentor.uninstrument()


def trace_at_node(db: Client) -> str:
    return db.request("GET", "/v1/buckets/counters").headers["X-Request-Id"]


@pytest.mark.parametrize("hedging", [False, True])
def test_the_trace_reaches_the_node(connect: Callable[..., Client], trace_id: str, hedging: bool) -> None:
    assert trace_at_node(connect(hedging=hedging)) == trace_id


def test_a_hedge_has_the_trace_too(cluster: Cluster, connect: Callable[..., Client], trace_id: str) -> None:
    with silent() as (host, port):
        db = connect([f"{host}:{port}", cluster.url()], hedging=True, timeout=3600, attempt_timeout=3600)
        assert trace_at_node(db) == trace_id


@pytest.mark.usefixtures("trace_id")
def test_each_attempt_has_a_span(
    cluster: Cluster, connect: Callable[..., Client], spans: InMemorySpanExporter, name: str
) -> None:
    with silent() as (host, port):
        db = connect([f"{host}:{port}", cluster.url()], timeout=3600, attempt_timeout=3600)
    assert not db.get(name, "..")

    refused, answered = [span for span in spans.get_finished_spans() if name in span.attributes["http.url"]]
    assert refused.events[0].attributes["exception.type"] == "httpx.ConnectError"
    assert answered.attributes["http.status_code"] == 404


@pytest.mark.usefixtures("trace_id")
def test_a_traced_client_keeps_its_values_and_watches(db: Client, name: str) -> None:
    value = Value(bytes(100_000), "image/x", "br", {"by": "Zo\udceb"})
    events = db.watch(name)
    assert next(events).kind == "watching"

    written = db.put(name, "k", value, idempotency_key=name)
    assert db.get(name, "k", after=written).value == value
    assert next(events).key == "k"
