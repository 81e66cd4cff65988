"""OpenTelemetry's instrumentation of httpx sees the client's requests. A node answers with the trace id that it got."""

from collections.abc import Callable, Iterator

import pytest
from cluster import Cluster
from opentelemetry.instrumentation.httpx import HTTPXClientInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from relay import silent

from rondo import Client


@pytest.fixture
def trace_id() -> Iterator[str]:
    """That of the span in which the test runs."""
    provider, instrumentor = TracerProvider(), HTTPXClientInstrumentor()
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
