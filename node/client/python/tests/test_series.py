"""A client numbers its writes, so that a busy key still knows the one whose answer was lost."""

import pytest
from test_faults import proxy

from rondo._series import IdleSeries


@pytest.mark.parametrize("bucket", ["counters", "documents"])
def test_a_lost_answer_is_given_again_after_many_writes_of_another_client(cluster, connect, db, name, bucket):
    def forward_and_count_on(request, body):
        key = request.headers["Idempotency-Key"]
        assert cluster.send("POST", request.path, body, Idempotency_Key=key).status == 200
        for _ in range(140):
            db.add(bucket, name)

    with proxy(502, before=forward_and_count_on, reads_from=cluster) as (url, _):
        assert connect([url, cluster.url()], timeout=120, attempt_timeout=60).add(bucket, name) == 1
    assert db.add(bucket, name) == 142


def test_a_key_keeps_its_series_while_other_keys_are_written() -> None:
    idle, keys = IdleSeries(), [("b", str(number)) for number in range(64)]
    seen = set()
    for start in range(len(keys)):
        taken = {key: idle.take(key) for key in keys[start:] + keys[:start]}
        seen |= {(key, series.name) for key, series in taken.items()}
        for series in taken.values():
            idle.give_back(series)
    # Keys whose hashes collide share their series. With one pool, each key would meet dozens.
    assert len(seen) < 2 * len(keys)


def test_a_further_series_of_a_key_is_named_from_its_first_write() -> None:
    """Otherwise the key could never forget it, and it would push out the receipt of a write that is still open."""
    idle = IdleSeries()
    first, further = (idle.take(("b", "k")).header() for _ in range(2))
    assert first is None
    assert further.endswith(":1")
