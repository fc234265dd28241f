"""What the proxies in front of an S3 server share."""

import threading
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Forwarder(BaseHTTPRequestHandler):
    """Forwards each request with its headers unchanged, so that its signature stays valid."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        # Clients time out, and are killed.
        with suppress(ConnectionError):
            super().handle()

    def receive(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        self.body = self.rfile.read(length)
        if len(self.body) == length:
            self.respond()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = receive

    def respond(self) -> None:
        response, content = self.forward()
        self.send_head(response, content)
        self.wfile.write(content)

    def forward(self) -> tuple[HTTPResponse, bytes]:
        with closing(HTTPConnection(self.server.upstream)) as upstream:
            upstream.request(self.command, self.path, self.body, dict(self.headers))
            response = upstream.getresponse()
            return response, response.read()

    def send_head(self, response: HTTPResponse, content: bytes) -> None:
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        if response.getheader("Content-Length") is None:
            self.send_header("Content-Length", str(len(content)))
        self.end_headers()

    def log_message(self, *_) -> None:
        pass


class Proxy(ThreadingHTTPServer):
    """A proxy for the server at the address `upstream`."""

    request_queue_size = 256

    def __init__(self, upstream: str, handler: type[Forwarder]):
        super().__init__(("127.0.0.1", 0), handler)
        self.upstream = upstream

    @contextmanager
    def running(self):
        """Yields the proxy's URL."""
        with self:
            threading.Thread(target=self.serve_forever, daemon=True).start()
            try:
                yield f"http://127.0.0.1:{self.server_port}"
            finally:
                self.shutdown()
