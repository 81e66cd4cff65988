"""A bare GET on a kept connection with each HTTP library. `main.py` measures them."""

import ssl
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from urllib.parse import urlsplit

Get = Callable[[], bytes]
AsyncGet = Callable[[], Awaitable[bytes]]


def with_httpx(url: str) -> Get:
    import httpx

    client = httpx.Client(trust_env=False)
    return lambda: client.get(url).content


def with_httpx_transport(url: str) -> Get:
    import httpx

    transport = httpx.HTTPTransport()
    return lambda: transport.handle_request(httpx.Request("GET", url)).read()


def with_urllib3(url: str) -> Get:
    import urllib3

    pool, path = urllib3.connection_from_url(url), urlsplit(url).path
    return lambda: pool.urlopen("GET", path, retries=False).data


def with_pycurl(url: str) -> Get:
    import pycurl

    curl, headers = pycurl.Curl(), {}
    curl.setopt(pycurl.URL, url)
    curl.setopt(pycurl.PROXY, "")
    curl.setopt(pycurl.HEADERFUNCTION, lambda line: headers.update([line.partition(b":")[::2]]))
    return curl.perform_rb


async def with_shared_httpx(url: str, stack: AsyncExitStack) -> AsyncGet:
    import httpx

    client = await stack.enter_async_context(httpx.AsyncClient(trust_env=False))

    async def get() -> bytes:
        return (await client.get(url)).content

    return get


async def with_httpx_transports(url: str, stack: AsyncExitStack) -> AsyncGet:
    """Each request in flight has a transport to itself."""
    import httpx

    tls, idle = ssl.create_default_context(), []

    async def get() -> bytes:
        transport = idle.pop() if idle else await stack.enter_async_context(httpx.AsyncHTTPTransport(tls))
        body = await (await transport.handle_async_request(httpx.Request("GET", url))).aread()
        idle.append(transport)
        return body

    return get


async def with_aiohttp(url: str, stack: AsyncExitStack) -> AsyncGet:
    import aiohttp

    session = await stack.enter_async_context(aiohttp.ClientSession())

    async def get() -> bytes:
        async with session.get(url) as response:
            return await response.read()

    return get


LIBRARIES = {
    "httpx": with_httpx,
    "httpx-transport": with_httpx_transport,
    "urllib3": with_urllib3,
    "pycurl": with_pycurl,
}
ASYNC_LIBRARIES = {
    "httpx-async": with_shared_httpx,
    "httpx-async-transport": with_httpx_transports,
    "aiohttp": with_aiohttp,
}
