"""The access token and the trusted CAs. Their files can be replaced while the client runs."""

import contextlib
import math
import os
import ssl
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Generic, TypeVar

# A new token or CA does not reach the client and every node at the same time. For this long, a refusal is retried.
SETTLING_SECONDS = 5.0

T = TypeVar("T")


class Reloaded(Generic[T]):
    """What `load` makes of a file. It has no lock, which a fork could inherit: a data race only loads the file twice."""

    def __init__(self, path: Path, load: Callable[[Path], T]) -> None:
        self.path, self.load = path.absolute(), load
        self.loaded = self.stamp(), load(self.path)
        self.replaced_at = -math.inf

    def stamp(self) -> tuple[int, ...]:
        """Differs after each change. A pipe has none, because it can be read only once."""
        status = self.path.stat()
        is_file = stat.S_ISREG(status.st_mode)
        return (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns) if is_file else ()

    def get(self) -> T:
        """While a file is being replaced, it can be missing, empty or incomplete. Its last content then stays."""
        known, value = self.loaded
        with contextlib.suppress(OSError, ValueError):
            if known and (stamp := self.stamp()) != known and (new := self.load(self.path)):
                if new != value:
                    self.replaced_at = time.monotonic()
                self.loaded, value = (stamp, new), new
        return value

    def is_new_for(self, sent_at: float) -> bool:
        """Whether the file was replaced after a request was sent, or shortly before."""
        self.get()
        return self.replaced_at >= sent_at - SETTLING_SECONDS


def authorization_of(token: str) -> str | None:
    token = token.strip()
    if not (token.isascii() and token.isprintable()):
        raise ValueError("an access token may contain only visible ASCII characters")
    return f"Bearer {token}" if token else None


def authorization_in(file: Path) -> str | None:
    return authorization_of(file.read_text("utf-8-sig"))


def trusting(ca_file: Path | None) -> ssl.SSLContext:
    tls = ssl.create_default_context(cafile=ca_file)
    # Python 3.13 would refuse certificates without key identifiers, which nodes and curl accept.
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    tls.set_alpn_protocols(["http/1.1"])
    return tls


class Credentials:
    def __init__(self, token: str | None, token_file: str | None, ca_file: str | None) -> None:
        """An argument has precedence over the environment."""
        if token is not None and token_file:
            raise ValueError("pass either `token` or `token_file`, not both")
        if token is None:
            token, token_file = os.environ.get("RONDO_TOKEN", ""), token_file or os.environ.get("RONDO_TOKEN_FILE")
        ca_file = ca_file or os.environ.get("RONDO_CA_FILE")
        self.token_file = Reloaded(Path(token_file).expanduser(), authorization_in) if token_file else None
        self.fixed_authorization = None if token_file else authorization_of(token)
        self.ca: Reloaded[ssl.SSLContext] | ssl.SSLContext
        self.ca = Reloaded(Path(ca_file), trusting) if ca_file else trusting(None)

    def authorization(self) -> str | None:
        return self.token_file.get() if self.token_file else self.fixed_authorization

    def tls(self) -> ssl.SSLContext:
        return self.ca.get() if isinstance(self.ca, Reloaded) else self.ca

    def expects_token(self, sent_at: float, refused_at: float) -> bool:
        """Whether the token is new, or may be about to arrive: one that has worked was first refused at `refused_at`."""
        is_just_refused = 0 <= time.monotonic() - refused_at < SETTLING_SECONDS
        return self.token_file is not None and (is_just_refused or self.token_file.is_new_for(sent_at))

    def expects_ca(self, sent_at: float, *, has_worked: bool) -> bool:
        """Whether the CA is new, or may still arrive. To a watch that has worked, a new certificate is an outage."""
        return isinstance(self.ca, Reloaded) and (has_worked or self.ca.is_new_for(sent_at))
