"""Makes the calls of `tests/tests/client/table`, which posts endpoints and lines to the address that this prints.

If the first line has a `session`, all calls with that name share one client. Any other call has a new one.
"""

import asyncio
import json
import threading
import traceback
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from rondo import AsyncClient, Batch, BatchFailed, Client, Entry, Event, Item, RondoError, Unavailable, Version

Line = dict[str, Any]

# The async clients all run in this loop, because they reconnect in each new one.
LOOP = asyncio.new_event_loop()
# A client for each route and session.
SESSIONS: dict[tuple[str, str], Client | AsyncClient] = {}
SESSIONS_LOCK = threading.Lock()


def call(target: Client | AsyncClient | Batch, line: Line) -> Any:
    arguments = [line[name] for name in ("bucket", "key", "value", "add") if name in line]
    options = {name: line[name] for name in ("ttl", "keep_ttl", "field", "min", "max", "conflicts") if name in line}
    if "context" in line:
        options["after"] = Version(None, line["context"])
    if etag := line.get("if_match"):
        options |= {"if_exists": True} if etag == "*" else {"if_unchanged": Version(etag, None)}
    if "if_none_match" in line:
        options["if_absent"] = True
    if line["op"] == "put":
        arguments[-1] = json.dumps(line["value"])
    return getattr(target, line["op"])(*arguments, **options)


def batch_of(lines: list[Line]) -> Batch:
    batch = Batch()
    for line in lines:
        call(batch, line)
    return batch


def listed(items: list[Item]) -> Entry:
    return Entry(None, None, tuple(value for item in items for value in item.values))


def watched(events: list[Event]) -> list[str]:
    return [event.key for event in events if event.key]


def results(db: Client, lines: list[Line]) -> list[Any]:
    match lines:
        case [{"op": "list", "bucket": bucket, "key": key}]:
            return [listed(list(db.items(bucket, key)))]
        case [{"op": "watch", "bucket": bucket, "after": after}]:
            return [watched(list(db.watch(bucket, after=after, once=True)))]
        case [line]:
            return [call(db, line)]
    return db.batch(batch_of(lines))


async def async_results(db: AsyncClient, lines: list[Line]) -> list[Any]:
    match lines:
        case [{"op": "list", "bucket": bucket, "key": key}]:
            return [listed([item async for item in db.items(bucket, key)])]
        case [{"op": "watch", "bucket": bucket, "after": after}]:
            return [watched([event async for event in db.watch(bucket, after=after, once=True)])]
        case [line]:
            return [await call(db, line)]
    return await db.batch(batch_of(lines))


def in_loop(coroutine: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run_coroutine_threadsafe(coroutine, LOOP).result()


@contextmanager
def client_for(path: str, endpoints: str, first: Line) -> Iterator[Client | AsyncClient]:
    kind = AsyncClient if path == "/async" else Client
    settings = {name: first[name] for name in ["token_file"] if name in first}

    if "session" in first:
        session = path, first["session"]
        with SESSIONS_LOCK:
            if session not in SESSIONS:
                SESSIONS[session] = kind(endpoints, **settings)
        yield SESSIONS[session]
        return

    db = kind(endpoints, **settings)
    try:
        yield db
    finally:
        if isinstance(db, AsyncClient):
            in_loop(db.close())
        else:
            db.close()


def results_or_errors(path: str, endpoints: str, lines: list[Line]) -> list[Any]:
    try:
        with client_for(path, endpoints, lines[0]) as db:
            return in_loop(async_results(db, lines)) if isinstance(db, AsyncClient) else results(db, lines)
    except RondoError as error:
        return error.results if isinstance(error, BatchFailed) else [error]


def shown(line: Line, result: Version | RondoError | int | list[str] | None) -> Line:
    if isinstance(result, RondoError):
        status = 503 if result.maybe_applied or isinstance(result, Unavailable) else result.problem.get("status")
        outcome = "unknown" if result.maybe_applied else "not-applied"
        return {"status": status, "error": {"type": str(result), "outcome": outcome}}
    if not isinstance(result, Version):
        return {"status": 404 if result is None else 200, "value": result}
    version, values = {"etag": result.etag, "context": result.context}, getattr(result, "values", ())
    match [{"value": each.json(), "expires": each.expires and each.expires.isoformat()} for each in values]:
        case []:
            return {**version, "status": 404 if line["op"] in ("get", "list") else 204}
        case [only]:
            return {**version, **only, "status": 200}
        case several:
            return {**version, "siblings": several, "status": 409}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        endpoints, lines = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status = 200
        try:
            body = json.dumps(list(map(shown, lines, results_or_errors(self.path, endpoints, lines))))
        except Exception:  # noqa: BLE001
            status, body = 500, traceback.format_exc()
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(body.encode())


class Server(ThreadingHTTPServer):
    request_queue_size = 256


if __name__ == "__main__":
    threading.Thread(target=LOOP.run_forever, daemon=True).start()
    # The first `AsyncClient` imports aiohttp, which must not count towards the duration of a call.
    AsyncClient()
    with Server(("127.0.0.1", 0), Handler) as server:
        print(f"http://127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()
