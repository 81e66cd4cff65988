"""Shows each request to the instrumentation of httpx, such as that of OpenTelemetry, which programs rely on.

That instrumentation wraps a method of httpx's transports. While it does, a request passes through the method, in a
transport whose pool of connections is replaced by the client's own connection. Other programs pay nothing for this.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from types import SimpleNamespace
from typing import Any

import httpx

from ._http import Request, Response, raw_fields, text_of

Transmit = Callable[[Request], tuple[Response, Iterator[bytes]]]
AsyncTransmit = Callable[[Request], Awaitable[tuple[Response, AsyncIterator[bytes]]]]


def is_on(method: object) -> bool:
    return hasattr(method, "__wrapped__")


class Transport(httpx.HTTPTransport):
    def __init__(self, transmit: Transmit, request: Request) -> None:
        self.transmit = transmit
        self.request = request
        self._pool: Any = SimpleNamespace(handle_request=self.forward)

    def send(self) -> tuple[Response, Iterator[bytes]]:
        message = self.handle_request(message_of(self.request))
        return head_of(message), message.iter_raw()

    def forward(self, traced: Any) -> object:
        # The instrumentation has added the context of the trace.
        self.request.fields = dict(texts_of(traced.headers))
        return pool_response(*self.transmit(self.request))


class AsyncTransport(httpx.AsyncHTTPTransport):
    def __init__(self, transmit: AsyncTransmit, request: Request) -> None:
        self.transmit = transmit
        self.request = request
        self._pool: Any = SimpleNamespace(handle_async_request=self.forward)

    async def send(self) -> tuple[Response, AsyncIterator[bytes]]:
        message = await self.handle_async_request(message_of(self.request))
        return head_of(message), message.aiter_raw()

    async def forward(self, traced: Any) -> object:
        self.request.fields = dict(texts_of(traced.headers))
        return pool_response(*await self.transmit(self.request))


def message_of(request: Request) -> httpx.Request:
    url = request.address.origin + request.target
    fields = raw_fields(request.fields.items())
    try:
        return httpx.Request(request.method, url, headers=fields, stream=httpx.ByteStream(request.body))
    except httpx.InvalidURL as error:
        raise httpx.LocalProtocolError(str(error)) from None


def pool_response(head: Response, pieces: object) -> object:
    """Has the attributes that a transport reads from the response of its pool."""
    return SimpleNamespace(status=head.status, headers=raw_fields(head.fields), stream=pieces, extensions={})


def head_of(message: httpx.Response) -> Response:
    return Response.of(message.status_code, texts_of(message.headers.raw))


def texts_of(fields: Iterable[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
    return [(text_of(name), text_of(data)) for name, data in fields]
