"""The console behind nginx and behind a slow proxy, and the cache of the browser."""

import contextlib
import re
import subprocess
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from browser import NARROW, WIDE
from cluster import eventually, own_ports
from playwright.sync_api import expect


@contextlib.contextmanager
def nginx(cluster):
    """Yields the address under which nginx serves a node, with everything compressed."""
    port = own_ports()
    url = f"http://127.0.0.1:{port}/db/rondo"
    paths = "".join(f"{of}_temp_path {of};" for of in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    server = f"server {{ listen 127.0.0.1:{port}; location /db/rondo/ {{ proxy_pass {cluster.url()}/; }} }}"
    with open(f"{cluster.folder}/nginx.conf", "w") as file:
        file.write("daemon off; master_process off; pid nginx.pid; events {}")
        file.write(f"http {{ gzip on; gzip_types *; access_log off; {paths} {server} }}")

    def answers():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"{url}/livez"):
            return True

    with subprocess.Popen(["nginx", "-e", "stderr", "-c", "nginx.conf", "-p", cluster.folder]) as process:
        try:
            eventually("nginx", answers)
            yield url
        finally:
            process.kill()


@contextlib.contextmanager
def slow_proxy(cluster):
    """Yields the address of a proxy that pauses after every tag of a page, long enough for a browser to draw."""

    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self):
            with urllib.request.urlopen(cluster.url() + self.path) as response:
                kind, body = response.headers["content-type"], response.read()
            self.send_response(200)
            self.send_header("content-type", kind)
            self.end_headers()
            for piece in re.split(b"(?<=>)", body) if kind.startswith("text/html") else [body]:
                self.wfile.write(piece)
                time.sleep(0.05)

        def handle(self):
            # The tab may leave while an answer is on its way.
            with contextlib.suppress(ConnectionError):
                super().handle()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def page_in_pieces(tab, cluster):
    """The tab fails if anything moves after it was drawn."""
    with slow_proxy(cluster) as tab.url:
        for size in [WIDE, NARROW]:
            tab.page.set_viewport_size(size)
            tab.visit("home")
            tab.page.goto("about:blank")


def under_a_path(tab, cluster):
    with nginx(cluster) as tab.url:
        for typed in ["", "/ui"]:
            tab.page.goto(tab.url + typed)
            expect(tab.page.locator("main h1")).to_be_visible()
        with tab.refused(404):
            tab.visit("data?bucket=files&key=a/b")
        cluster.put("files/a/b", "theirs")
        tab.click("Write a value")
        tab.field("Value").fill("mine")
        tab.confirm("Save")
        expect(tab.page.locator(".value-view")).to_have_text(["theirs", "mine"])
        tab.visit("data?bucket=files")
        tab.click("New key")
        tab.field("Key").fill("c//d")
        with tab.refused(400):
            tab.click("Save")
            tab.shows("a proxy rewrote the path")
        tab.page.goto("about:blank")


def caching(tab, cluster):
    """`force-cache` takes whatever the browser has kept, however old it is."""
    tab.visit("data")
    for value in ["old", "new"]:
        cluster.put("files/cached", value)
        assert tab.page.evaluate("fetch('/v1/kv/files/cached', {cache: 'force-cache'}).then((r) => r.text())") == value
