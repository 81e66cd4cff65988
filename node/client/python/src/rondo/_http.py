"""Addresses, requests and responses, without I/O."""

import base64
import contextlib
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote

import httpx

from ._lines import object_in

CLUSTER, SENT_PATH = "Rondo-Cluster", "X-Rondo-Path"
NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
NOT_IN_A_VALUE = re.compile(r"[\0\n\v\f\r]")
KEY_PATH = re.compile(r"/v1/(kv|local|replicas|terraform)/[^/]*/.")
# Proxies merge slashes and resolve dots. Some also take `\` for `/`, cut a segment at `;`, or decode twice.
CHANGED_BY_PROXIES = re.compile(r"//|/\.|/$|[\\;%]")
METHODS_WITH_BODY = ("POST", "PUT", "PATCH")
TARGET_BYTES_MAX = 64 << 10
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
        self.origin = f"{url.scheme}://{self.authority}"
        # A member and an endpoint with the same place are one node.
        self.place = (self.host, self.port, self.prefix)
        login = base64.b64encode(f"{url.username}:{url.password}".encode()).decode()
        self.login = f"Basic {login}" if url.username or url.password else None

    def is_confirmed_by(self, response: "Response") -> bool:
        return response.headers.get("rondo-cluster") == self.cluster

    def avoid(self) -> None:
        """Notes that a request has failed here. Only a member has a state that this changes."""


class Request:
    """A request that fails after `seconds` of silence. Headers with `None` are not sent."""

    def __init__(self, address: Address, method: str, path: str, headers: Headers, body: bytes, seconds: float) -> None:
        self.address = address
        self.method = method
        self.target = address.prefix + path
        self.body = body
        self.seconds = seconds
        self.needs_new_connection = False
        # Whether the server may have got any part of it.
        self.is_sent = False
        self.sent_at = 0.0

        if not NAME.fullmatch(method):
            raise httpx.LocalProtocolError("the method is invalid")
        if len(self.target) > TARGET_BYTES_MAX:
            raise httpx.LocalProtocolError("URL too long")
        if str(headers.get("Content-Length", len(body))) != str(len(body)):
            raise httpx.LocalProtocolError("the Content-Length header does not match the length of the body")

        fields = {"Host": address.authority, CLUSTER: address.cluster, SENT_PATH: guard_of(path), **headers}
        fields["Content-Length"] = len(body) if body or method in METHODS_WITH_BODY else None
        fields["Transfer-Encoding"] = None
        if address.login:
            fields["Authorization"] = address.login
        self.fields = {name: str(value) for name, value in fields.items() if value is not None}
        for name, text in self.fields.items():
            # Unlike that of a library, this error leaves out the text, which may be a secret.
            if not NAME.fullmatch(name) or NOT_IN_A_VALUE.search(text) or text != text.strip(" \t"):
                raise httpx.LocalProtocolError(f"the header {name!r} has an invalid name or value")


def probe_of(address: Address, seconds: float) -> Request:
    """Asks whether a node responds. Anything could listen at the address, so the probe has no access token."""
    return Request(address, "GET", "/readyz", {}, b"", seconds)


def guard_of(path: str) -> str | None:
    """Repeats a path that a proxy might turn into that of another key. A node refuses the request if the two differ.

    Other routes get no guard. A node of release 0.5.0 drops their trailing slash, and would then blame a proxy.
    """
    route = path.partition("?")[0]
    if KEY_PATH.match(route) and CHANGED_BY_PROXIES.search(unquote(route)):
        return route
    return None


def text_of(data: bytes) -> str:
    """A stored header need be neither ASCII nor UTF-8."""
    return data.decode(errors="surrogateescape")


def bytes_of(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def raw_fields(fields: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(bytes_of(name), bytes_of(text)) for name, text in fields]


@dataclass(slots=True)
class Response:
    """`headers` has the last value of each name, in lower case. `fields` are all of them."""

    status: int
    headers: Mapping[str, str]
    fields: Sequence[tuple[str, str]]
    body: bytes

    @staticmethod
    def of(status: int, received: Iterable[tuple[str, str]]) -> "Response":
        """The response before its body."""
        fields = [(name, text.rstrip(" \t")) for name, text in received]
        return Response(status, {name.lower(): text for name, text in fields}, fields, b"")

    def json(self) -> dict[str, Any]:
        return object_in(self.body)
