"""Tells slow probes from silent ones, so that many late calls do not flood the client with TLS handshakes.

1. A node freezes, and 64 calls each send a probe over a new connection.
2. The handshakes queue for the CPU, so after 50 ms few probes have a response.
3. Each call sends another probe, which makes the queue longer.

So further probes wait while many are pending. A probe that a later one has overtaken does not count: its node is silent.
"""

import threading

PENDING_MAX = 16


class PendingProbes:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        # The oldest comes first.
        self.pending: list[object] = []

    def are_many(self) -> bool:
        return len(self.pending) >= PENDING_MAX

    def begin(self, probe: object) -> None:
        with self.lock:
            self.pending.append(probe)

    def note_response(self, probe: object) -> None:
        with self.lock:
            if probe in self.pending:
                del self.pending[: self.pending.index(probe) + 1]

    def end(self, probe: object) -> None:
        with self.lock:
            if probe in self.pending:
                self.pending.remove(probe)
