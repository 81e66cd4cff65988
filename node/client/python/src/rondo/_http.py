"""HTTP/1.1 without I/O: addresses, the bytes of a request, and the parsing of a response.

Sending with httpx would take several times the CPU of all else that a call does. Its errors name the failures, and
its `Headers` are a part of `Reply`.
"""

import base64
import contextlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import httptools
import httpx

from ._lines import object_in

CLUSTER = "Rondo-Cluster"
HEAD_BYTES_MAX = 100 << 10
NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
NOT_IN_A_VALUE = re.compile(r"[\0\n\v\f\r]")
METHODS_WITH_BODY = ("POST", "PUT", "PATCH")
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
            raise ValueError(f"an endpoint is HOST:PORT, or a URL with http:// or https://: {text!r}")
        self.is_tls = url.scheme == "https"
        self.host, self.port = url.raw_host.decode(), url.port or (443 if self.is_tls else 80)
        self.authority, self.prefix = url.netloc.decode(), url.raw_path.decode().rstrip("/")
        # A member and an endpoint with the same place are one node.
        self.place = (self.host, self.port, self.prefix)
        login = base64.b64encode(f"{url.username}:{url.password}".encode()).decode()
        self.login = f"Basic {login}" if url.username or url.password else None

    def is_confirmed_by(self, response: "Response") -> bool:
        return response.headers.get("rondo-cluster") == self.cluster


class Request:
    """A request that fails after `seconds` of silence. Its `path` is sent as it is, and headers with `None` are not."""

    def __init__(self, address: Address, method: str, path: str, headers: Headers, body: bytes, seconds: float) -> None:
        self.address, self.method, self.seconds = address, method, seconds
        length = str(len(body)) if body or method in METHODS_WITH_BODY else None
        if str(headers.get("Content-Length", len(body))) != str(len(body)):
            raise httpx.LocalProtocolError("the header Content-Length is not the length of the body")
        if not NAME.fullmatch(method):
            raise httpx.LocalProtocolError(f"illegal method {method!r}")
        fields = {"Host": address.authority, CLUSTER: address.cluster, **headers}
        fields |= {"Content-Length": length, "Transfer-Encoding": None}
        if address.login:
            fields["Authorization"] = address.login
        lines = "".join([field(name, str(value)) for name, value in fields.items() if value is not None])
        # A stored header need be neither ASCII nor UTF-8.
        self.data = f"{method} {address.prefix}{path} HTTP/1.1\r\n{lines}\r\n".encode(errors="surrogateescape") + body


def field(name: str, text: str) -> str:
    """Refuses what would arrive as something else. The error leaves out the text, which may be a secret."""
    if not NAME.fullmatch(name) or NOT_IN_A_VALUE.search(text) or text != text.strip(" \t"):
        raise httpx.LocalProtocolError(f"illegal name or value of the header {name!r}")
    return f"{name}: {text}\r\n"


@dataclass(slots=True)
class Response:
    """`headers` has the last value of each name, in lower case. `fields` are all of them, as they were sent."""

    status: int
    headers: Mapping[str, str]
    fields: Sequence[tuple[bytes, bytes]]
    body: bytes

    def json(self) -> dict[str, Any]:
        return object_in(self.body)


class Reading:
    """A response while it arrives. The parser calls the methods that begin with `on_`."""

    def __init__(self, method: str) -> None:
        self.method, self.head_bytes = method, 0
        self.fields: list[tuple[bytes, bytes]] = []
        self.pieces: list[bytes] = []
        self.head: Response | None = None
        self.is_complete = self.keeps_alive = False
        self.parser = httptools.HttpResponseParser(self)

    def feed(self, data: bytes) -> None:
        """Takes the next bytes. None at all are the end of the connection."""
        if not data:
            self.end()
        else:
            self.parse(data)
        if self.is_complete:
            # The two refer to each other, so only the garbage collector would free them.
            del self.parser

    def parse(self, data: bytes) -> None:
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # Only the handler of a signal raises in a callback, as for Ctrl-C. That is no failure of the node.
            raise (error.__context__ or error) from None
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            if not self.is_complete:
                raise httpx.RemoteProtocolError(f"the response is not HTTP: {error}") from None
            self.keeps_alive = False
        self.head_bytes += 0 if self.head else len(data)
        if self.head_bytes > HEAD_BYTES_MAX:
            raise httpx.RemoteProtocolError("the head of the response is too long")

    def end(self) -> None:
        if self.head is None:
            raise httpx.RemoteProtocolError("the server has disconnected without sending a response")
        if "content-length" in self.head.headers or "transfer-encoding" in self.head.headers:
            raise httpx.RemoteProtocolError("the server has disconnected before the end of the response")
        self.is_complete, self.keeps_alive = True, False

    def take(self) -> bytes:
        """The part of the body that has arrived since the last call."""
        body = b"".join(self.pieces)
        self.pieces.clear()
        return body

    def on_message_begin(self) -> None:
        # What follows the response belongs to no request, so the connection cannot be trusted with another one.
        self.fields, self.keeps_alive = [], False

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.head is None:
            self.fields.append((name, value.rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        # The real response follows an interim one.
        if self.head or (status := self.parser.get_status_code()) < 200:
            return
        headers = {name.decode().lower(): value.decode(errors="surrogateescape") for name, value in self.fields}
        self.head, self.keeps_alive = Response(status, headers, self.fields, b""), self.parser.should_keep_alive()
        # These have no body, whatever length they name.
        self.is_complete = self.method == "HEAD" or status in (204, 304)

    def on_body(self, piece: bytes) -> None:
        if self.is_complete:
            self.keeps_alive = False
        else:
            self.pieces.append(piece)

    def on_message_complete(self) -> None:
        self.is_complete = self.head is not None
