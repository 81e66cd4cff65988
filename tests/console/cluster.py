"""Real nodes for the browser to look at, and a client that checks what the console has done."""

import contextlib
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import urllib.error
import urllib.request

ADMIN_TOKEN = "the-first-token-of-the-test"
CLAIMS = []


def eventually(what, check, seconds=60):
    """Returns the first result of `check` that is true."""
    deadline = time.monotonic() + seconds
    while not (result := check()):
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
        time.sleep(0.2)
    return result


def own_ports() -> int:
    """The first of 99 consecutive ports that no other test uses. `tests/src/ports.rs` explains how blocks are claimed."""
    for first in range(10_000, 30_000, 100):
        with contextlib.suppress(OSError), contextlib.ExitStack() as claim:
            claim.enter_context(socket.create_server(("127.0.0.1", first + 99)))
            for port in range(first, first + 99):
                socket.create_server(("127.0.0.1", port)).close()
            CLAIMS.append(claim.pop_all())
            return first
    raise AssertionError("no block of ports is free")


class Answer:
    def __init__(self, response):
        self.status, self.headers, self.body = response.status, response.headers, response.read()

    def json(self):
        return json.loads(self.body)


class Cluster:
    """One node for each of the `zones`, named n1, n2 and so on. A secure one has TLS and needs tokens."""

    def __init__(self, binary, zones, is_secure=False):
        self.binary, self.is_secure, self.tls = binary, is_secure, None
        self.zones = {f"n{number}": zone for number, zone in enumerate(zones, 1)}
        first = own_ports()
        self.ports = {name: (first + 2 * at, first + 2 * at + 1) for at, name in enumerate(self.zones)}
        self.processes = {}
        # Variables that begin like this are settings of the nodes.
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("RONDO_")}

    def __enter__(self):
        self.directory = tempfile.TemporaryDirectory(prefix="rondo-")
        self.folder = self.directory.name
        self.run("config", "secret", "secret")
        if self.is_secure:
            self.run("cert", *(f"{name},127.0.0.1" for name in self.zones))
            self.tls = ssl.create_default_context(cafile=f"{self.folder}/certs/ca.pem")
            self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
            with open(os.open(f"{self.folder}/token", os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
                file.write(ADMIN_TOKEN)
        for name in self.zones:
            self.start(name)
        eventually("the nodes to be ready", lambda: all(map(self.is_ready, self.zones)))
        return self

    def __exit__(self, *_):
        for process in self.processes.values():
            process.kill()
            process.wait()
        self.directory.cleanup()

    def run(self, *arguments):
        command = [self.binary, *arguments]
        subprocess.run(command, cwd=self.folder, env=self.environment, check=True, capture_output=True)

    def start(self, name):
        client, peer = self.ports[name]
        settings = {
            "name": name, "zone": self.zones[name], "data_dir": name, "cluster_secret_file": "secret",
            "client_addr": f"127.0.0.1:{client}", "peer_addr": f"127.0.0.1:{peer}", "worker_threads": "1",
            "seeds": ",".join(f"127.0.0.1:{peer}" for _, peer in self.ports.values()),
            "bootstrap_expect": str(len(self.zones)), "partitions": "64",
        }
        if self.is_secure:
            settings |= {
                "tls_cert_file": f"certs/{name}.pem", "tls_key_file": f"certs/{name}-key.pem",
                "tls_ca_file": "certs/ca.pem", "require_tokens": "true", "admin_token_file": "token",
            }
        else:
            settings["backup_target"] = "backups"
        environment = self.environment | {f"RONDO_{key.upper()}": value for key, value in settings.items()}
        with open(f"{self.folder}/{name}.log", "a") as log:
            command = [self.binary, "server", "--exit-with-parent"]
            pipes = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log}
            self.processes[name] = subprocess.Popen(command, cwd=self.folder, env=environment, **pipes)

    def kill(self, name):
        self.processes[name].send_signal(signal.SIGKILL)

    def url(self, node="n1"):
        return f"{'https' if self.is_secure else 'http'}://127.0.0.1:{self.ports[node][0]}"

    def is_ready(self, node):
        assert self.processes[node].poll() is None, open(f"{self.folder}/{node}.log").read()
        with contextlib.suppress(OSError):
            return self.send("GET", "/readyz", node=node).status == 200

    def send(self, method, path, body=None, node="n1", token=ADMIN_TOKEN, **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if self.is_secure:
            headers["Authorization"] = f"Bearer {token}"
        request = urllib.request.Request(self.url(node) + path, body, headers, method=method)
        try:
            with urllib.request.urlopen(request, context=self.tls, timeout=30) as response:
                return Answer(response)
        except urllib.error.HTTPError as response:
            return Answer(response)

    def get(self, path):
        return self.send("GET", path).json()

    def put(self, name, value, content_type="text/plain", **headers):
        """Stores text, bytes, or anything else as JSON. Returns the context."""
        if not isinstance(value, (str, bytes)):
            value, content_type = json.dumps(value), "application/json"
        body = value.encode() if isinstance(value, str) else value
        answer = self.send("PUT", f"/v1/kv/{name}", body, Content_Type=content_type, Rondo_W="all", **headers)
        assert answer.status == 204, answer.body
        return answer.headers["Rondo-Context"]

    def member(self, name):
        return next((member for member in self.get("/v1/cluster")["members"] if member["name"] == name), None)

    @contextlib.contextmanager
    def traffic(self):
        """Clients read and write through all nodes meanwhile."""
        ended = threading.Event()

        def work():
            while not ended.wait(0.01):
                bucket = random.choices(["sessions", "carts", "profiles", "prices"], [8, 4, 2, 1])[0]
                method, body = random.choice([("PUT", b"x" * 200), ("GET", None), ("GET", None)])
                self.send(method, f"/v1/kv/{bucket}/{random.randrange(50)}", body, random.choice(list(self.zones)))

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
