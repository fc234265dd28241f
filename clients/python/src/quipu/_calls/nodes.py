"""Requests to a cluster: settings, failover and retries."""

import asyncio
import os
import random
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import cache, lru_cache
from json import dumps
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from .._errors import QuipuError, log, unreachable
from .._time import Deadline
from .http import Node, Request, UntrustedError, Wire
from .io import on_loop, sleep

# In seconds. A node reports an unavailable cluster after 10 s, so a longer silence suggests its own failure.
RESPONSE_WAIT = 12.0
# A node waits 25 s for a slow commit. After a late response, requests wait that long for `SLOW_PERIOD`.
SLOW_RESPONSE_WAIT = 27.0
SLOW_PERIOD = 300.0
# If the request that timed out then succeeds this quickly, its node was at fault, and commits are not slow.
QUICK_RESPONSE = 1.0
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 2.0


class Failover:
    """Chooses the node and the time limit of each attempt. Requests go to one node until it fails."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.current = nodes[0]
        self._failures_in_a_row = 0
        self._slow_until = 0.0
        self._silent_node: Node | None = None
        self._unanswered_path: str | None = None

    def patience(self, left: float) -> float:
        """How long the current node may be silent.

        A timeout means that its node hangs or that all commits are slow, so the other nodes then get more time.
        """
        may_hang = self.current is self._silent_node and len(self.nodes) > 1
        if time.monotonic() < self._slow_until and not may_hang:
            return min(left, SLOW_RESPONSE_WAIT)
        is_last_untried = (self._failures_in_a_row + 1) % len(self.nodes) == 0
        return min(left if is_last_untried else left / 2, RESPONSE_WAIT)

    def succeeded(self, path: str, seconds: float) -> None:
        self._failures_in_a_row = 0
        if seconds > RESPONSE_WAIT:
            self._slow_until = time.monotonic() + SLOW_PERIOD
        elif seconds < QUICK_RESPONSE and path == self._unanswered_path:
            self._slow_until = 0.0

    def timed_out(self, node: Node, path: str) -> None:
        self._silent_node = node
        self._unanswered_path = path
        self._slow_until = time.monotonic() + SLOW_PERIOD

    def leave(self, node: Node) -> None:
        if node is self.current:
            self._failures_in_a_row += 1
            self.current = self.nodes[(self.nodes.index(node) + 1) % len(self.nodes)]

    async def attempt(self, request: Request, deadline: Deadline, wait: float, wire: Wire) -> Any:
        """Skips the nodes whose certificates are not trusted, unless that holds for all."""
        for _ in self.nodes[1:]:
            try:
                return await self._ask_current(request, deadline, wait, wire)
            except UntrustedError as error:
                log.warning("skipping a node: %s", error)
        return await self._ask_current(request, deadline, wait, wire)

    async def _ask_current(self, request: Request, deadline: Deadline, wait: float, wire: Wire) -> Any:
        left = deadline.left
        if left == 0:
            raise unreachable("the timeout has passed", is_sent=False)

        node = self.current
        path = request.target.partition("?")[0]
        limit = min(left, wait + self.patience(max(0, left - wait)))
        started = time.monotonic()
        try:
            async with asyncio.timeout(limit):
                response = await node.send(request, wire)
        except TimeoutError:
            if wire.is_sent:
                self.timed_out(node, path)
            self.leave(node)
            raise unreachable(f"{node.url} did not respond within {limit:.3g} s", is_sent=wire.is_sent) from None
        except QuipuError as error:
            if error.is_transient or error.code == "UNREACHABLE":
                self.leave(node)
            raise
        except asyncio.CancelledError:
            # Callers that always cancel before the limit would otherwise stay with a node that hangs.
            if time.monotonic() - started > wait:
                self.leave(node)
            raise

        self.succeeded(path, time.monotonic() - started - wait)
        return response


@cache
def failover(urls: str, ca: str | None) -> Failover:
    """All buses with the same settings share what they learn about the nodes."""
    scheme = "https" if ca or "https://" in urls else "http"
    addresses = urls.replace(",", " ").split()
    if not addresses:
        raise ValueError("QUIPU_URL or the bus's url is empty: name the HTTP ports, such as http://127.0.0.1:8080")
    return Failover([Node(it if "://" in it else f"{scheme}://{it}", ca) for it in addresses])


class Nodes:
    """The cluster of one bus. The environment is read for each attempt, so a bus can be created on import."""

    def __init__(self, service: str, url: str | None = None, token: str | None = None) -> None:
        self.service = service
        self._url = url
        self._token = token
        # A node shows the first word as the holder of a lock.
        self._agent = f"{quote(service, errors='replace')} quipu-python"

    async def request(
        self,
        method: str,
        path: str,
        deadline: Deadline,
        *,
        params: Mapping[str, Any] | None = None,
        json: Any = None,
        content: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        wait: float = 0,
        retry: bool = True,
        wire: Wire | None = None,
    ) -> Any:
        """Returns the JSON of the response. It can be awaited on either side.

        Args:
            wait: How many seconds the request asks the node to wait.
            retry: Whether transient errors are retried until the deadline.
            wire: Lets the caller of a single attempt see whether it is sent yet.
        """
        assert not (retry and wire)
        target = path + query(params or {})
        body = content if json is None else dumps(json, allow_nan=False, separators=(",", ":")).encode()

        async def attempt() -> Any:
            request = Request(method, target, {**self._headers(), **(headers or {})}, body)
            return await self._failover().attempt(request, deadline, wait, wire or Wire())

        if not retry:
            return await on_loop(attempt())
        # A ticket is a secret, and its parts follow a tilde.
        return await on_loop(retrying(f"send {method} {path.partition('~')[0]}", deadline, attempt))

    def _failover(self) -> Failover:
        urls = os.environ.get("QUIPU_URL", "127.0.0.1:8080") if self._url is None else self._url
        return failover(urls, os.environ.get("QUIPU_TLS_CA") or None)

    def _headers(self) -> dict[str, str]:
        headers = {"user-agent": self._agent, "content-type": "application/json"}
        if token := (self._token or os.environ.get("QUIPU_TOKEN") or token_from_file()).strip():
            if not (token.isascii() and token.isprintable()):
                raise ValueError("the token is invalid: it must be one line of text")
            headers["authorization"] = f"Bearer {token}"
        return headers


def token_from_file() -> str:
    file = os.environ.get("QUIPU_TOKEN_FILE")
    try:
        return Path(file).read_text() if file else ""
    except OSError as cause:
        # The file may be missing while it is replaced.
        raise unreachable(f"QUIPU_TOKEN_FILE: {cause}", is_sent=False) from None


async def retrying[T](what: str, deadline: Deadline, attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeats an attempt after transient errors. If one attempt had an unknown effect, so has the last error."""
    backoff = FIRST_PAUSE
    is_unknown = False
    while True:
        try:
            return await attempt()
        except QuipuError as error:
            is_unknown = is_unknown or error.effect == "unknown"
            if is_unknown:
                error.effect = "unknown"
            if not error.is_transient or deadline.left < FIRST_PAUSE:
                raise

            warn_of_retry(what, str(error), second=int(time.monotonic()))
            await sleep(min(random.uniform(backoff / 2, backoff), deadline.left / 2))
            if deadline.left == 0:
                raise
        backoff = min(2 * backoff, LONGEST_PAUSE)


@lru_cache
def warn_of_retry(what: str, error: str, second: int) -> None:
    """Thousands of calls can fail at once. The cache drops the repeats within one second."""
    log.warning("cannot %s, retrying: %s", what, error)


def route(*names: str, root: str = "topics") -> str:
    if "" in names:
        raise ValueError(f"one of the names {names} is empty")
    # A proxy would resolve the segments `.` and `..`.
    return f"/v1/{root}/" + "/".join("%2E" * len(it) if it in (".", "..") else quote(it, safe="") for it in names)


def query(params: Mapping[str, Any]) -> str:
    values = {name: str(it).lower() if isinstance(it, bool) else it for name, it in present(**params).items()}
    return "?" + urlencode(values, doseq=True, quote_via=quote) if values else ""


def present(**fields: Any) -> dict[str, Any]:
    return {name: it for name, it in fields.items() if it is not None}
