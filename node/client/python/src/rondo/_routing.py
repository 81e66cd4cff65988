"""Finds the owners of a key, so that a request need not be forwarded. `routing.rs` of the Rust client has the same rules.

Any node takes any request, so a stale table costs only a hop. Calls start the work that is due in short-lived threads,
and never wait for it. An idle client sends nothing.
"""

import contextlib
import socket
import time
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import httpx
from xxhash import xxh3_64_intdigest

from ._background import expendable, in_background
from ._credentials import Credentials
from ._http import Address, Request
from ._sync_connection import Connection

# A client that makes no more calls than this would spend more on the table than it saves.
CALLS_BEFORE_ROUTING = 16
TABLE_AGE_SECONDS_MAX, TABLE_SILENCE_SECONDS = 10.0, 2.0
# The time between two checks of a member that cannot be used. It doubles up to the maximum.
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 2.0, 60.0
GROUPED, GROUP_END = "~grouped", "/"

# A bucket and a key.
Name = tuple[str, str]


def partition_of(bucket: str, key: str, partitions: int) -> int:
    """The leading bits of the key's token. In a grouped bucket, they are those of its group."""
    placing = key.partition(GROUP_END)[0] if bucket.endswith(GROUPED) else key
    return xxh3_64_intdigest(f"{bucket}\0{placing}".encode(errors="replace")) * partitions >> 64


def group_of_prefix(bucket: str, prefix: str) -> Name | None:
    """A key of the group that has all keys with this prefix, if there is such a group."""
    return (bucket, prefix) if bucket.endswith(GROUPED) and GROUP_END in str(prefix) else None


def is_cut_off(ring: Mapping[str, Any]) -> bool:
    """Whether the node that has sent the ring sees at most half of the members."""
    addresses = ring.get("addresses", ())
    return bool(addresses) and 2 * sum(map(bool, addresses)) <= len(addresses)


def ip_addresses(host: str) -> set[object]:
    try:
        return {target[0] for *_, target in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)}
    except (OSError, UnicodeError):
        return set()


def is_among(endpoint: Address, members: Collection[Address]) -> bool:
    """Whether the endpoint has the scheme and the port of a member, and its host or one of that host's IP addresses."""
    if endpoint.prefix:
        return False
    hosts = {member.host for member in members if (member.is_tls, member.port) == (endpoint.is_tls, endpoint.port)}
    if endpoint.host in hosts:
        return True
    own = ip_addresses(endpoint.host) if hosts else set()
    return bool(own) and any(own & ip_addresses(host) for host in hosts)


class Member(Address):
    """An address that the cluster has named. By now, anything can listen there, so each new connection checks it."""

    def __init__(self, url: str, cluster: str, credentials: Credentials) -> None:
        super().__init__(url, cluster)
        self.credentials, self.has_passed = credentials, False
        self.check_at, self.next_pause = 0.0, PAUSE_SECONDS_MIN

    def is_usable(self) -> bool:
        """Whether requests can go there. If not, begins a check when one is due."""
        if self.has_passed:
            return True
        if (now := time.monotonic()) >= self.check_at:
            self.check_at, self.next_pause = now + self.next_pause, min(2 * self.next_pause, PAUSE_SECONDS_MAX)
            in_background(self.check)
        return False

    def check(self) -> None:
        connection = Connection(self, self.credentials.tls())
        with contextlib.suppress(httpx.TransportError), expendable(connection):
            connection.check()
            self.has_passed = True

    def avoid(self) -> None:
        """Sends no more requests there until it has passed a check."""
        if self.has_passed:
            self.check_at, self.next_pause = time.monotonic() + PAUSE_SECONDS_MIN, PAUSE_SECONDS_MIN
            self.has_passed = False


class Router:
    """The table of owners, and when to read it again. It has no lock: a race only repeats work in the background."""

    def __init__(self, endpoints: Sequence[Address], credentials: Credentials, *, is_forced: bool) -> None:
        """Unless routing `is_forced`, the table stays empty while any endpoint could be a proxy."""
        self.endpoints, self.credentials, self.is_forced = endpoints, credentials, is_forced
        # An endpoint that was found to be a member stays one, because the ring has no address for a member that is down.
        self.possible_proxies = list(endpoints)
        self.calls, self.read_at = 0, 0.0
        # For each partition, its owners that are up.
        self.table: list[list[Member]] = []

    def owners(self, name: Name, endpoint: Address) -> list[Member]:
        """The owners of a key that are known to answer, the first one first. `endpoint` is the first to ask for the table."""
        self.calls += 1
        if self.calls > CALLS_BEFORE_ROUTING and (now := time.monotonic()) >= self.read_at:
            self.read_at = now + TABLE_AGE_SECONDS_MAX
            in_background(lambda: self.refresh(endpoint))
        if not (table := self.table):
            return []
        # It is for the node to refuse a name that is no text.
        owners = table[partition_of(str(name[0]), str(name[1]), len(table))]
        return [member for member in owners if member.is_usable()]

    def spares(self) -> list[Member]:
        """Some members that are known to answer, for a request that has no owner."""
        return [member for owners in self.table[:1] for member in owners if member.is_usable()]

    def refresh(self, first: Address) -> None:
        """Without an answer that is a ring, the old table stays."""
        for endpoint in dict.fromkeys([first, *self.endpoints]):
            headers = {"Authorization": self.credentials.authorization()}
            request = Request(endpoint, "GET", "/v1/partitions", headers, b"", TABLE_SILENCE_SECONDS)
            connection = Connection(endpoint, self.credentials.tls())
            with contextlib.suppress(httpx.TransportError, LookupError, TypeError), expendable(connection):
                response = connection.exchange(request)
                # The table of a node that is cut off would leave the client no other member to turn to.
                if response.status == 200 and not (self.table and is_cut_off(response.json())):
                    self.table = self.table_of(response.json())
                    return

    def table_of(self, ring: Mapping[str, Any]) -> list[list[Member]]:
        """With regions, only the owners in that of the endpoint count. A node of an earlier release gives no addresses."""
        partitions = ring.get("local_owners") or ring["owners"]
        # Members that stay keep their standing and their connections.
        known = {(member.cluster, member.url): member for owners in self.table for member in owners}
        # With one endpoint that needs TLS, no member gets a request without it.
        scheme = "https" if any(endpoint.is_tls for endpoint in self.endpoints) else "http"
        members, cluster = {}, ring.get("cluster_id")
        for place, authority in enumerate(ring.get("addresses", ())):
            if cluster and authority:
                with contextlib.suppress(ValueError):
                    url = f"{scheme}://{authority}"
                    members[place] = known.get((cluster, url)) or Member(url, cluster, self.credentials)
        if not self.is_forced and not self.are_endpoints_among(members.values()):
            return []
        return [[members[owner] for owner in owners if owner in members] for owners in partitions]

    def are_endpoints_among(self, members: Collection[Member]) -> bool:
        self.possible_proxies = [endpoint for endpoint in self.possible_proxies if not is_among(endpoint, members)]
        return not self.possible_proxies
