"""What the connections of both clients share. Each is for one address, and carries one request at a time.

Whichever library does the I/O, a connection raises `httpx.TransportError`, which is what tracing records. Bodies are
read raw, so a value that was stored with a `Content-Encoding` stays encoded.
"""

import contextlib
import ssl
from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Protocol

import httpx

from ._http import Address, Request, Response, probe_of

# A member that takes longer to confirm its cluster is not worth the saved hop.
CHECK_SECONDS = 1.0
ABANDONED = "another node responded first, or the client is closed"


class Abandoned(httpx.ReadTimeout):
    """The client has stopped waiting for a request that it has sent."""


class Withdrawn(httpx.ConnectTimeout):
    """The client has given up a request before sending it, for example during a handshake."""


class Unchecked(httpx.ConnectError):
    """A request was about to go over a connection to a member that the client has not checked."""


def given_up(request: Request) -> httpx.TransportError:
    return Abandoned(ABANDONED) if request.is_sent else Withdrawn(ABANDONED)


def unsent(error: httpx.TransportError) -> httpx.TransportError:
    """What the failure of a probe or a check means for the request that was to follow it."""
    if isinstance(error, Abandoned | Withdrawn):
        return Withdrawn(ABANDONED)
    if isinstance(error, httpx.TimeoutException):
        return httpx.ConnectTimeout(str(error))
    return httpx.ConnectError(str(error))


@contextlib.contextmanager
def checking(member: Address) -> Iterator[Request]:
    """Asks whether a ready member of the cluster listens at the address."""
    try:
        yield probe_of(member, CHECK_SECONDS)
    except httpx.TransportError as error:
        raise unsent(error) from None


class Waiter(Protocol):
    """Has work to do if a connection is silent."""

    def patience(self) -> float:
        """The seconds until `on_silence` is due."""

    def on_silence(self) -> None: ...


class BaseConnection(ABC):
    """A connection opens with its first request, and again if the server has closed it."""

    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        self.address = address
        self.tls = tls
        self.waiter: Waiter | None = None
        self.is_checked = False
        self.is_interrupted = False
        # Whether the last response was read to its end.
        self.is_reusable = False
        self.received_at = 0.0
        self.idle_until = 0.0

    @abstractmethod
    def interrupt(self) -> None:
        """Makes the request of another thread or task fail, and all later ones."""

    @abstractmethod
    def close(self) -> None: ...

    def confirm(self, response: Response) -> None:
        if response.status != 200 or not self.address.is_confirmed_by(response):
            raise httpx.ConnectError("no member of the cluster is ready")
        self.is_checked = True

    def before_opening(self) -> None:
        """A check holds only for its own TCP connection. By now, another server may listen at the address."""
        if self.is_checked:
            self.is_checked = False
            raise Unchecked("the member closed the connection")

    def failure(self, request: Request, error: Exception) -> httpx.TransportError:
        """Translates the error of a library. Only a request that was sent may have been applied."""
        if self.is_interrupted:
            return given_up(request)
        if isinstance(error, TimeoutError):
            return httpx.ReadTimeout("timed out") if request.is_sent else httpx.ConnectTimeout("timed out")
        return httpx.ReadError(str(error)) if request.is_sent else httpx.ConnectError(str(error))
