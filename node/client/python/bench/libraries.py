"""A bare request on a kept connection with each HTTP library. `main.py` measures them."""

import http.client
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from urllib.parse import urlsplit

# Takes the method, the path and the body.
Send = Callable[[str, str, bytes | None], bytes]
AsyncSend = Callable[[str, str, bytes | None], Awaitable[bytes]]


def with_http_client(endpoint: str) -> Send:
    connection = http.client.HTTPConnection(urlsplit(endpoint).netloc)

    def send(method: str, path: str, body: bytes | None) -> bytes:
        connection.request(method, path, body)
        return connection.getresponse().read()

    return send


async def with_aiohttp(endpoint: str, stack: AsyncExitStack) -> AsyncSend:
    import aiohttp

    session = await stack.enter_async_context(aiohttp.ClientSession(endpoint))

    async def send(method: str, path: str, body: bytes | None) -> bytes:
        async with session.request(method, path, data=body) as response:
            return await response.read()

    return send


LIBRARIES = {"http.client": with_http_client}
ASYNC_LIBRARIES = {"aiohttp": with_aiohttp}
