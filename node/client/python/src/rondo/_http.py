"""Addresses, requests and responses, without I/O."""

import base64
import contextlib
import re
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote

import httpx

from ._lines import object_in

CLUSTER, SENT_PATH = "Rondo-Cluster", "X-Rondo-Path"
NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
NOT_IN_A_VALUE = re.compile(r"[\0\n\v\f\r]")
# Proxies merge slashes and resolve dots. Some also take `\` for `/`, cut a segment at `;`, or decode twice.
CHANGED_BY_PROXIES = re.compile(r"//|/\.|/$|[\\;%]")
METHODS_WITH_BODY = ("POST", "PUT", "PATCH")
PIECE_BYTES = 64 << 10
RETRYABLE = {408, 429, 500, 502, 503, 504, 507}

Headers = Mapping[str, str | int | None]


class Address:
    """An endpoint, or a member of the `cluster` with this id."""

    def __init__(self, text: str, cluster: str | None = None) -> None:
        """Reads an address as the command line does, because both take `RONDO_ENDPOINT`."""
        self.url, self.cluster, url = (text if "://" in text else f"http://{text}").rstrip("/"), cluster, httpx.URL()
        with contextlib.suppress(httpx.InvalidURL):
            url = httpx.URL(self.url)
        if url.scheme not in ("http", "https") or not url.host or (url.port or 0) >= 1 << 16:
            raise ValueError(f"an endpoint must be HOST:PORT, or a URL that starts with http:// or https://: {text!r}")
        self.is_tls = url.scheme == "https"
        self.host, self.port = url.raw_host.decode(), url.port or (443 if self.is_tls else 80)
        self.authority, self.prefix = url.netloc.decode(), url.raw_path.decode().rstrip("/")
        # Without the login, which instrumentation would record.
        self.base = f"{url.scheme}://{self.authority}{self.prefix}"
        # A member and an endpoint with the same place are one node.
        self.place = (self.host, self.port, self.prefix)
        login = base64.b64encode(f"{url.username}:{url.password}".encode()).decode()
        self.login = f"Basic {login}" if url.username or url.password else None

    def is_confirmed_by(self, response: "Response") -> bool:
        return response.headers.get("rondo-cluster") == self.cluster

    def avoid(self) -> None:
        """Notes that a request has failed here. Only a member has a state that this changes."""


class Body(httpx.ByteStream):
    """A body in pieces. The timeout of httpx is for each piece, so a slow upload is not taken for silence."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    def __iter__(self) -> Iterator[bytes]:
        return (self.data[start : start + PIECE_BYTES] for start in range(0, len(self.data), PIECE_BYTES))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for piece in self:
            yield piece


class Request:
    """A request that fails after `seconds` of silence. Headers with `None` are not sent."""

    def __init__(self, address: Address, method: str, path: str, headers: Headers, body: bytes, seconds: float) -> None:
        self.address, self.seconds = address, seconds
        length = str(len(body)) if body or method in METHODS_WITH_BODY else None
        if str(headers.get("Content-Length", len(body))) != str(len(body)):
            raise httpx.LocalProtocolError("the Content-Length header does not match the length of the body")
        fields = {"Host": address.authority, CLUSTER: address.cluster, SENT_PATH: guard_of(path), **headers}
        fields |= {"Content-Length": length, "Transfer-Encoding": None}
        if address.login:
            fields["Authorization"] = address.login
        sent = [field(name, str(value)) for name, value in fields.items() if value is not None]
        try:
            self.message = httpx.Request(method, address.base + path, headers=sent, stream=Body(body))
        except httpx.InvalidURL as error:
            raise httpx.LocalProtocolError(str(error)) from None
        self.message.extensions["timeout"] = dict.fromkeys(("connect", "write", "read"), seconds)


def guard_of(path: str) -> str | None:
    """Repeats a path that a proxy might turn into that of another key. A node refuses the request if the two differ."""
    route = path.partition("?")[0]
    return route if CHANGED_BY_PROXIES.search(unquote(route)) else None


def field(name: str, text: str) -> tuple[bytes, bytes]:
    """Refuses an illegal header. Unlike that of httpx, the error leaves out the text, which may be a secret."""
    if not NAME.fullmatch(name) or NOT_IN_A_VALUE.search(text) or text != text.strip(" \t"):
        raise httpx.LocalProtocolError(f"the header {name!r} has an invalid name or value")
    # A stored header need be neither ASCII nor UTF-8.
    return name.encode(), text.encode(errors="surrogateescape")


@dataclass(slots=True)
class Response:
    """`headers` has the last value of each name, in lower case. `fields` are all of them, as they were sent."""

    status: int
    headers: Mapping[str, str]
    fields: Sequence[tuple[bytes, bytes]]
    body: bytes

    @staticmethod
    def of(message: httpx.Response, body: bytes = b"") -> "Response":
        # httpx would read all headers as Latin-1 if one of them is not UTF-8.
        fields = message.headers.raw
        headers = {name.decode().lower(): value.decode(errors="surrogateescape") for name, value in fields}
        return Response(message.status_code, headers, fields, body)

    def json(self) -> dict[str, Any]:
        return object_in(self.body)
