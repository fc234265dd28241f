"""A proxy that makes an S3 bucket write-once: it refuses deletes, and writes that could overwrite."""

from s3_proxy import Forwarder, Proxy


class Handler(Forwarder):
    def respond(self) -> None:
        creates = self.command == "PUT" and self.headers["If-None-Match"] == "*"
        if self.command in ("GET", "HEAD") or creates:
            super().respond()
        else:
            self.send_error(403)


def proxy(upstream: str):
    """Yields the URL of a proxy for the server at the address `upstream`."""
    return Proxy(upstream, Handler).running()
