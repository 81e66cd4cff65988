"""A bare GET on a kept connection with each HTTP library. `main.py` measures them."""

import http.client
import socket
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from types import SimpleNamespace
from urllib.parse import urlsplit

Get = Callable[[], bytes]
AsyncGet = Callable[[], Awaitable[bytes]]


def with_httpx(url: str) -> Get:
    import httpx

    client = httpx.Client(trust_env=False)
    return lambda: client.get(url).content


def with_httpcore(url: str) -> Get:
    import httpcore

    pool = httpcore.ConnectionPool()
    return lambda: pool.request("GET", url).content


def with_urllib3(url: str) -> Get:
    import urllib3

    pool, path = urllib3.connection_from_url(url), urlsplit(url).path
    return lambda: pool.urlopen("GET", path, retries=False).data


def with_http_client(url: str) -> Get:
    connection, path = http.client.HTTPConnection(urlsplit(url).netloc), urlsplit(url).path

    def get() -> bytes:
        connection.request("GET", path)
        return connection.getresponse().read()

    return get


def with_pycurl(url: str) -> Get:
    import pycurl

    curl, headers = pycurl.Curl(), {}
    curl.setopt(pycurl.URL, url)
    curl.setopt(pycurl.PROXY, "")
    curl.setopt(pycurl.HEADERFUNCTION, lambda line: headers.update([line.partition(b":")[::2]]))
    return curl.perform_rb


def with_httptools(url: str) -> Get:
    import httptools

    parts = urlsplit(url)
    connection = socket.create_connection((parts.hostname, parts.port), 30)

    def get() -> bytes:
        headers, body, ends = {}, [], []
        events = SimpleNamespace(
            on_header=headers.__setitem__, on_body=body.append, on_message_complete=lambda: ends.append(True)
        )
        parser = httptools.HttpResponseParser(events)
        connection.sendall(f"GET {parts.path} HTTP/1.1\r\nHost: {parts.netloc}\r\n\r\n".encode())
        while not ends and (data := connection.recv(1 << 16)):
            parser.feed_data(data)
        return b"".join(body)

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
    "httpcore": with_httpcore,
    "urllib3": with_urllib3,
    "http.client": with_http_client,
    "pycurl": with_pycurl,
    "httptools": with_httptools,
}
ASYNC_LIBRARIES = {"aiohttp": with_aiohttp}
