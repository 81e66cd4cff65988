"""Serves the CPU use of pods to the autoscaler, as the metrics server does. The numbers are those of the container runtimes.

Arguments: the address of the kubelets and of this server, and the folder with the cluster's certificates.
"""

import json
import ssl
import sys
import threading
import time
from datetime import datetime
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

ADDRESS, PKI = sys.argv[1:]
GROUP = "metrics.k8s.io/v1beta1"
INTERVAL_SECONDS = 15
latest: dict[str, dict[str, Any]] = {}


def pods_of(kubelet_port: int) -> list[dict[str, Any]]:
    # The kubelets sign their own certificates.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.load_cert_chain(f"{PKI}/apiserver-kubelet-client.crt", f"{PKI}/apiserver-kubelet-client.key")
    connection = HTTPSConnection(ADDRESS, kubelet_port, context=tls)
    connection.request("GET", "/stats/summary?only_cpu_and_memory=true")
    return json.load(connection.getresponse())["pods"] or []


def measure() -> None:
    before: dict[str, tuple[float, int]] = {}
    while True:
        for pod in (pod for port in (10251, 10252, 10253) for pod in pods_of(port) if pod["containers"]):
            metadata, container = pod["podRef"], pod["containers"][0]
            cpu = container["cpu"]
            at, used = datetime.fromisoformat(cpu["time"]).timestamp(), cpu["usageCoreNanoSeconds"]
            since, used_then = before.get(metadata["uid"], (at, used))
            before[metadata["uid"]] = at, used
            if at > since and used >= used_then:
                usage = {"name": container["name"], "usage": {"cpu": f"{(used - used_then) / (at - since):.0f}n"}}
                latest[metadata["uid"]] = {"metadata": metadata, "timestamp": cpu["time"], "window": f"{at - since}s", "containers": [usage]}
        for ended in [uid for uid in latest if before[uid][0] < time.time() - 2 * INTERVAL_SECONDS]:
            del latest[ended]
        time.sleep(INTERVAL_SECONDS)


class Api(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        path = self.path.split("?")[0]
        if not path.startswith(f"/apis/{GROUP}"):
            self.send_error(404)
            return
        pods = [pod for pod in list(latest.values()) if path.endswith(f"/{pod['metadata']['namespace']}/pods")]
        metrics = {"kind": "PodMetricsList", "apiVersion": GROUP, "items": pods}
        resource = {"name": "pods", "kind": "PodMetrics", "namespaced": True, "verbs": ["list"]}
        resources = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": GROUP, "resources": [resource]}
        body = json.dumps(metrics if path.endswith("/pods") else resources).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def serve() -> None:
    server = ThreadingHTTPServer((ADDRESS, 10260), Api)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{PKI}/apiserver.crt", f"{PKI}/apiserver.key")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


threading.Thread(target=serve, daemon=True).start()
measure()
