"""A proxy that makes an S3 bucket write-once: it refuses deletes, and writes that could overwrite."""

import threading
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        creates = self.command == "PUT" and self.headers["If-None-Match"] == "*"
        if self.command not in ("GET", "HEAD") and not creates:
            self.send_error(403)
            return

        with closing(HTTPConnection(self.server.upstream)) as upstream:
            upstream.request(self.command, self.path, body, dict(self.headers))
            response = upstream.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("connection", "transfer-encoding"):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

    def log_message(self, *_) -> None:
        pass


@contextmanager
def proxy(upstream: str):
    """Yields the URL of a proxy for the server at the address `upstream`."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.upstream = upstream
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
