"""A proxy that injects faults between the nodes and an S3 server."""

import select
import threading
import time
from collections import Counter
from contextlib import closing
from enum import Enum
from http.client import HTTPConnection, HTTPResponse
from typing import Callable, NamedTuple

from s3_proxy import Forwarder, Proxy

DELAY_SECONDS = 2
SLOW_DOWN = b"<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>"
OPERATIONS = ("put", "get", "head", "list", "delete")


class Fault(Enum):
    DELAY = "the request arrives late"
    UNAVAILABLE = "the response is 503"
    CUT_REQUEST = "the server receives half of the request"
    CUT_RESPONSE = "the node receives half of the response"
    NO_RESPONSE = "the server executes the request, and the connection closes"
    HANG = "the server executes the request, and the connection stays silent"


class Request(NamedTuple):
    # One of OPERATIONS, or `token` for any request that concerns the owner tokens.
    operation: str
    path: str


Rule = Callable[[Request], Fault | None]


def always(fault: Fault | None) -> Rule:
    return lambda _: fault


class Rotation:
    """A rule that gives every third request of each operation the next fault."""

    # A request that hangs takes up to a minute.
    FAULTS = [it for it in Fault if it != Fault.HANG]

    def __init__(self):
        self.requests = Counter()
        self.unused = {(operation, fault) for operation in OPERATIONS for fault in self.FAULTS}

    def __call__(self, request: Request) -> Fault | None:
        turn, position = divmod(self.requests[request.operation], 3)
        self.requests[request.operation] += 1
        if position != 0:
            return None

        fault = self.FAULTS[turn % len(self.FAULTS)]
        self.unused.discard((request.operation, fault))
        return fault


class Handler(Forwarder):
    def operation(self) -> str:
        is_bulk_delete = self.command == "POST"
        names = self.body.decode() if is_bulk_delete else self.path
        if "owner" in names:
            return "token"
        if "list-type" in self.path:
            return "list"
        return "delete" if is_bulk_delete else self.command.lower()

    def respond(self) -> None:
        with self.server.lock:
            rule = self.server.rule
            fault = rule(Request(self.operation(), self.path))

        match fault:
            case None:
                return super().respond()
            case Fault.DELAY:
                time.sleep(DELAY_SECONDS)
                return super().respond()
            case Fault.UNAVAILABLE:
                return self.send_slow_down()
            case Fault.CUT_REQUEST:
                self.forward_half()
            case Fault.CUT_RESPONSE:
                self.send_half()
            case Fault.NO_RESPONSE:
                self.forward()
            case Fault.HANG:
                self.forward()
                self.hang(rule)
        self.close_connection = True

    def forward(self) -> tuple[HTTPResponse, bytes]:
        response, content = super().forward()
        if self.operation() == "get":
            with self.server.lock:
                self.server.downloaded_bytes += len(content)
        return response, content

    def send_slow_down(self) -> None:
        self.send_response_only(503)
        self.send_header("Content-Length", str(len(SLOW_DOWN)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(SLOW_DOWN)

    def forward_half(self) -> None:
        if self.body:
            with closing(HTTPConnection(self.server.upstream)) as upstream:
                upstream.request(self.command, self.path, first_half(self.body), dict(self.headers))

    def send_half(self) -> None:
        response, content = self.forward()
        if content:
            self.send_head(response, content)
            self.wfile.write(first_half(content))
        else:
            self.wfile.write(b"HTTP/1.1 2")

    def hang(self, rule: Rule) -> None:
        """Returns when the node closes the connection, or the rule is replaced."""
        while self.server.rule is rule:
            closed, _, _ = select.select([self.connection], [], [], 0.1)
            if closed:
                return


def first_half(content: bytes) -> bytes:
    return content[: len(content) // 2]


class FaultyProxy(Proxy):
    """`rule` chooses the fault of each request, and is called for one request at a time."""

    def __init__(self, upstream: str):
        super().__init__(upstream, Handler)
        self.lock = threading.Lock()
        self.downloaded_bytes = 0
        self.heal()

    def heal(self) -> None:
        self.rule = always(None)
