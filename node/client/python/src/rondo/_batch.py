"""Many calls in few requests."""

import copy
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Self, Unpack

from . import _calls as calls
from ._calls import AddOptions, CheckOptions, Level, PatchOptions, PutOptions, WriteOptions
from ._errors import RondoError
from ._exchange import Line, exchange
from ._idempotency import KEY, IdempotencyOptions, marks_of
from ._nodes import Attempts, Nodes, Plan, check_names
from ._values import Entry, Version

REQUEST_LINES_MAX = 1000
# What nginx takes by default. A longer line goes alone.
REQUEST_BYTES_MAX = 1 << 20


class BatchFailed(RondoError):
    """Calls of a batch have failed. `results` has the `Entry` or the error of every call, in their order."""

    results: list[Entry | RondoError]


class Batch:
    """Collects calls for the `batch` or the `transaction` of a client. They have the arguments of the client's own calls."""

    def __init__(self) -> None:
        self._lines: list[Line] = []

    def __len__(self) -> int:
        return len(self._lines)

    def get(self, bucket: str, key: str, *, r: Level = None, after: Version | None = None, field: str = "") -> Self:
        context = None if after is None else after.context
        line = {"op": "get", "bucket": bucket, "key": key, "r": r, "context": context}
        return self._with(Line(line | {"field": field} if field else line))

    def put(self, bucket: str, key: str, value: object, **options: Unpack[PutOptions]) -> Self:
        return self._with(calls.put(bucket, key, value, options))

    def delete(self, bucket: str, key: str, **options: Unpack[WriteOptions]) -> Self:
        return self._with(calls.delete(bucket, key, options))

    def patch(self, bucket: str, key: str, changes: Mapping[str, object], **options: Unpack[PatchOptions]) -> Self:
        return self._with(calls.patch(bucket, key, changes, options))

    def json_patch(
        self, bucket: str, key: str, steps: Sequence[Mapping[str, object]], **options: Unpack[PatchOptions]
    ) -> Self:
        return self._with(calls.json_patch(bucket, key, steps, options))

    def add(self, bucket: str, key: str, amount: int = 1, **options: Unpack[AddOptions]) -> Self:
        return self._with(calls.addition(bucket, key, amount, options))

    def check(self, bucket: str, key: str, **options: Unpack[CheckOptions]) -> Self:
        """Only for a transaction: a condition on a key that it does not change."""
        return self._with(calls.check(bucket, key, options))

    def raw(self, line: Mapping[str, object]) -> Self:
        """Takes the fields of any line of `POST /v1/batch`, such as one with `siblings`."""
        if not all(isinstance(line.get(name), str) for name in ("op", "bucket", "key")):
            raise ValueError("each line of a batch must have op, bucket and key")
        return self._with(Line({**line, "op": str(line["op"]).strip().lower()}))

    def _with(self, line: Line) -> Self:
        if KEY in line.headers:
            raise ValueError("a call in a batch cannot have its own idempotency key; pass one to the client's `batch`")
        if line.headers:
            raise ValueError("`quorum` and `headers` cannot be used for a call in a batch")
        # The call has its arguments as they are now.
        line.text()
        self._lines.append(line)
        return self


def requests(lines: Sequence[Line]) -> Iterator[list[Line]]:
    """No request has a key twice. Otherwise a repeated line could undo a later one that has passed."""
    rounds: dict[int, list[Line]] = defaultdict(list)
    calls_of: Counter[object] = Counter()
    for line in lines:
        rounds[calls_of[line.name]].append(line)
        calls_of[line.name] += 1
    for distinct in rounds.values():
        first, size = 0, 0
        for place, line in enumerate(distinct):
            size += len(line.text()) + 1
            if place - first == REQUEST_LINES_MAX or (size > REQUEST_BYTES_MAX and place > first):
                yield distinct[first:place]
                first, size = place, len(line.text()) + 1
        yield distinct[first:]


def carry_out(nodes: Nodes, batch: Batch, options: IdempotencyOptions) -> Plan[list[Entry]]:
    check_names(options, IdempotencyOptions)
    lines, marks = [copy.copy(line) for line in batch._lines], marks_of(options)
    # A node knows a line by the key of its request and its place in that, so a batch with a key is not divided.
    for request in [lines] if marks and lines else requests(lines):
        name = request[0].name if len(request) == 1 else None
        is_write = any(line.op != "get" for line in request)
        yield from exchange(Attempts(nodes, is_write=is_write, name=name, headers=marks), request)
        # In an outage, each further request would take the whole timeout too.
        if any(line.is_open for line in request):
            break
    results = [line.result for line in lines]
    entries = [result for result in results if isinstance(result, Entry)]
    if not (errors := [result for result in results if isinstance(result, RondoError)]):
        return entries
    failed = BatchFailed(f"{len(errors)} of {len(lines)} calls failed; first error: {errors[0]}", errors[0].problem)
    failed.results = results
    failed.maybe_applied = any(
        line.op != "get" and (line.maybe_applied or isinstance(line.result, Entry)) for line in lines
    )
    raise failed
