"""Requests to any node. They block, so that no connection belongs to an event loop."""

import logging
import os
import random
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, date, datetime, timedelta
from functools import cache
from ipaddress import ip_address
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

import httpx

T = TypeVar("T")
log = logging.getLogger("quipu")

# In seconds. A node reports an unavailable cluster after 10 s, so a longer silence suggests its own failure.
RESPONSE_WAIT = 12.0
RETRY_WAIT = 30.0
# A node waits 25 s for a slow commit. After a late response, requests wait that long for `SLOW_PERIOD`.
SLOW_RESPONSE_WAIT = 27.0
SLOW_PERIOD = 300.0
# If the request that timed out then succeeds this quickly, its node was at fault, and commits are not slow.
QUICK_RESPONSE = 1.0


class QuipuError(Exception):
    """A request failed.

    Attributes:
        code: The name of the error code, such as `DENIED`, or `UNREACHABLE` if no node responded.
        effect: `none`, or `unknown` if the request may have taken effect.
        is_transient: Whether the same request may succeed later.
        problem: The node's problem document.
        ticket: If publishing a delayed event failed: the ticket that cancels it, in case it is stored.
    """

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(problem)
        self.problem = problem
        self.code: str = problem.get("title", "UNREACHABLE")
        self.effect: str = problem.get("effect", "unknown")
        self.is_transient: bool = problem["status"] in (408, 429, 502, 503, 504)
        self.ticket: str | None = None

    def __str__(self) -> str:
        return f"{self.code}: {self.problem['detail']}"


class Nodes:
    """The nodes of a cluster. Requests go to one of them until it fails."""

    def __init__(self, urls: str, ca: str | None) -> None:
        scheme = "https" if ca or "https://" in urls else "http"
        self.urls = [(it if "://" in it else f"{scheme}://{it}").rstrip("/") for it in urls.replace(",", " ").split()]
        if not self.urls or not all(it.startswith(("http://", "https://")) for it in self.urls):
            raise ValueError(f"the nodes are {urls!r}: use their HTTP ports, such as http://127.0.0.1:8080")
        self.current = 0
        self.slow_until = 0.0
        self.timed_out: int | None = None
        self.timed_out_request: tuple[str, str] | None = None
        # With a bounded pool, requests that wait for events could delay the renewal of locks.
        limits = httpx.Limits(max_connections=None)
        # A proxy from the environment cannot reach this machine's loopback interface.
        is_remote = not all(is_loopback(httpx.URL(it).host) for it in self.urls)
        self.client = httpx.Client(verify=ssl.create_default_context(cafile=ca), limits=limits, trust_env=is_remote)

    def response_wait(self, at: int, timeout: float) -> float:
        """A timeout means that its node hangs or that all commits are slow, so the other nodes get more time."""
        may_hang = at == self.timed_out and len(self.urls) > 1
        is_slow = time.monotonic() < self.slow_until
        return max(timeout, SLOW_RESPONSE_WAIT) if is_slow and not may_hang else timeout

    @contextmanager
    def open(self, method: str, path: str, timeout: float = RESPONSE_WAIT, **options: Any) -> Iterator[httpx.Response]:
        """Makes one attempt, and yields a successful response whose body is not read yet.

        It skips nodes whose certificates are not trusted, unless that holds for all of them.
        """
        first = self.current
        with ExitStack() as stack:
            for skipped in range(len(self.urls)):
                at = (first + skipped) % len(self.urls)
                try:
                    response = stack.enter_context(self.open_at(at, method, path, timeout, **options))
                    break
                except QuipuError as error:
                    if not error.problem.get("is_untrusted") or skipped == len(self.urls) - 1:
                        raise
                    log.warning("skipping a node: %s", error)
            yield response

    @contextmanager
    def open_at(self, at: int, method: str, path: str, timeout: float, **options: Any) -> Iterator[httpx.Response]:
        file = os.environ.get("QUIPU_TOKEN_FILE")
        try:
            token = (os.environ.get("QUIPU_TOKEN") or (Path(file).read_text() if file else "")).strip()
        except OSError as cause:  # The file may be missing while it is replaced.
            raise QuipuError({"status": 503, "detail": f"QUIPU_TOKEN_FILE: {cause}", "effect": "none"}) from None
        # A node shows the first word as the holder of a lock.
        agent = f"{quote(service(), errors='replace')} quipu-python"
        options["headers"] = {**options.get("headers", {}), "user-agent": agent}
        if token:
            options["headers"]["authorization"] = f"Bearer {token}"
        timeouts = httpx.Timeout(self.response_wait(at, timeout), connect=min(timeout, 5))
        sent_at = time.monotonic()
        try:
            with self.client.stream(method, self.urls[at] + path, timeout=timeouts, **options) as response:
                elapsed = time.monotonic() - sent_at
                if elapsed > timeout:
                    self.slow_until = time.monotonic() + SLOW_PERIOD
                if response.is_success:
                    if elapsed < QUICK_RESPONSE and (method, path) == self.timed_out_request:
                        self.slow_until = 0.0
                    yield response
                    return
                response.read()
                problem = {"status": response.status_code, "detail": f"{self.urls[at]} returned {response}"}
                if response.headers.get("content-type") == "application/problem+json":
                    problem |= response.json()
        except QuipuError as reported:
            problem = reported.problem
        except httpx.LocalProtocolError:
            # Its message would show the token.
            raise ValueError("the token is invalid: it must be one line of text") from None
        except httpx.TransportError as failure:
            if isinstance(failure, httpx.ReadTimeout):
                self.timed_out = at
                self.timed_out_request = (method, path)
                self.slow_until = time.monotonic() + SLOW_PERIOD
            is_unsent = isinstance(failure, httpx.ConnectError | httpx.ConnectTimeout)
            status, advice = 503, "the node is down, or QUIPU_URL is wrong"
            if is_untrusted(failure):
                status, advice = 400, "QUIPU_TLS_CA must be the node's CA, and QUIPU_URL a host in its certificate"
            detail = f"{self.urls[at]}: {failure!r}: {advice}"
            problem = {"status": status, "detail": detail, "effect": "none" if is_unsent else "unknown"}
            problem["is_untrusted"] = is_unsent and is_untrusted(failure)
        error = QuipuError(problem)
        if (error.is_transient or error.code == "UNREACHABLE") and self.current == at:
            self.current = (at + 1) % len(self.urls)
        raise error

    def send(self, method: str, path: str, **options: Any) -> Any:
        """Makes one attempt, and returns the JSON of the response."""
        with self.open(method, path, **options) as response:
            return response.json() if response.read() else None


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_untrusted(error: BaseException | None) -> bool:
    return error is not None and (isinstance(error, ssl.SSLCertVerificationError) or is_untrusted(error.__context__))


@cache
def connect(urls: str, ca: str | None, _process: int) -> Nodes:
    return Nodes(urls, ca)


def nodes(urls: str | None = None) -> Nodes:
    """The shared connections for the current settings. A forked process gets its own."""
    urls = urls or os.environ.get("QUIPU_URL") or "127.0.0.1:8080"
    return connect(urls, os.environ.get("QUIPU_TLS_CA") or None, os.getpid())


def retry(what: str, attempt: Callable[[], T], seconds: float = RETRY_WAIT, attempts: int = 1) -> T:
    """Repeats an attempt after transient errors. Only the first `attempts` may start after `seconds`."""
    deadline, pause, is_unknown = time.monotonic() + seconds, 0.05, False
    while True:
        try:
            return attempt()
        except QuipuError as error:
            if is_unknown := is_unknown or error.effect == "unknown":
                error.effect = "unknown"
            attempts -= 1
            if not error.is_transient or (attempts <= 0 and time.monotonic() + pause >= deadline):
                raise
            log.warning("cannot %s, retrying: %s", what, error)
        time.sleep(random.uniform(pause / 2, pause))
        pause = min(2 * pause, 2)


def route(*names: str, root: str = "topics") -> str:
    if "" in names:
        raise ValueError(f"one of the names {names} is empty")
    # httpx would resolve the segments `.` and `..`.
    return f"/v1/{root}/" + "/".join("%2E" * len(it) if it in (".", "..") else quote(it, safe="") for it in names)


def present(**fields: Any) -> dict[str, Any]:
    return {name: it for name, it in fields.items() if it is not None}


def position(at: date) -> str:
    return "@" + (at if isinstance(at, datetime) else datetime(at.year, at.month, at.day)).astimezone(UTC).isoformat()


def start_point(start: str | int | datetime) -> str:
    """The value of the parameter `from`."""
    point = position(start) if isinstance(start, datetime) else str(start)
    return {"earliest": "start", "latest": "end"}.get(point, point)


def in_seconds(span: float | timedelta) -> float:
    return span.total_seconds() if isinstance(span, timedelta) else span


def duration(span: float | timedelta) -> str:
    return f"{round(1000 * in_seconds(span))}ms"


def service() -> str:
    return os.environ.get("QUIPU_SERVICE") or Path(sys.argv[0]).stem or "python"
