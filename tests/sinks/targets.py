"""The HTTP servers to which the sinks deliver."""

import json
import os
import re
import shutil
import ssl
import threading
import urllib.request
import zipfile
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import install
from node import Fixture, until
from suite_outcome import CannotRun

OPENSEARCH = "3.6.0"


class Receiver(BaseHTTPRequestHandler):
    """Accepts a request only if the Standard Webhooks library verifies it."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        event = self.server.verifier.verify(self.rfile.read(int(self.headers["content-length"])), self.headers)
        status = self.server.status if self.path == "/hooks" else 204
        self.server.requests.append((status, self.headers["webhook-id"], event))
        self.send_response(status)
        self.send_header("location", "/moved")
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_) -> None:
        pass


def receiver(certificates: Path, secret: str, status: int) -> ThreadingHTTPServer:
    from standardwebhooks import Webhook

    server = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificates / "tls.crt", certificates / "tls.key")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.verifier, server.status, server.requests = Webhook(secret), status, []
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def java_home() -> str:
    for home in [Path(os.environ.get("JAVA_HOME", "")), *sorted(Path("/usr/lib/jvm").glob("*"))]:
        with suppress(OSError):
            if int(re.search(r'JAVA_VERSION="(\d+)', (home / "release").read_text())[1]) >= 25:
                return str(home)
    raise CannotRun("the test of OpenSearch needs JDK 25 or later; set JAVA_HOME")


def download_opensearch(directory: Path) -> None:
    artifact = f"org.opensearch.distribution.integ-test-zip:opensearch:{OPENSEARCH}:zip"
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy"
    install.require("mvn", "-q", "-B", goal, f"-Dartifact={artifact}", f"-DoutputDirectory={directory}", cwd=directory)


class OpenSearch:
    """One node of the OpenSearch project's own build, as a program of the fixture."""

    def __init__(self, fixture: Fixture):
        self.fixture, self.java = fixture, java_home()
        self.url = f"http://{fixture.reserve_address()}"
        self.home = fixture.home / f"opensearch-{OPENSEARCH}"
        zipfile.ZipFile(next(install.cached(self.home.name, [], download_opensearch).glob("*.zip"))).extractall(
            fixture.home
        )
        for script in (self.home / "bin").iterdir():
            script.chmod(0o755)

    def start(self, *settings: str) -> None:
        settings += ("discovery.type=single-node", f"http.port={self.url.split(':')[2]}", "transport.port=0")
        settings += ("network.host=127.0.0.1", "cluster.routing.allocation.disk.threshold_enabled=false")
        command = [self.home / "bin/opensearch", *(f"-E{it}" for it in settings)]
        # OpenSearch does not run as root.
        if os.getuid() == 0:
            self.fixture.home.chmod(0o755)
            for path in [self.home, *self.home.rglob("*")]:
                shutil.chown(path, "nobody")
            command = ["setpriv", "--reuid=nobody", *command]
        options = "-Xms256m -Xmx256m -XX:TieredStopAtLevel=1"
        process = self.fixture.start(command, OPENSEARCH_JAVA_HOME=self.java, OPENSEARCH_JAVA_OPTS=options)

        def health():
            process.assert_running()
            with suppress(OSError):
                return self.call("GET", "_cluster/health")

        until("OpenSearch", health)

    def call(self, method: str, path: str) -> dict:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return json.load(opener.open(urllib.request.Request(f"{self.url}/{path}", method=method), timeout=60))
