"""One HTTP request to one node, on the private loop. No other module knows the HTTP library."""

import asyncio
import json
import ssl
import urllib.request
from collections.abc import Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache
from ipaddress import ip_address
from typing import Any

import aiohttp
from aiohttp.connector import Connection
from yarl import URL

from .._errors import QuipuError, unreachable
from .io import per_process

# In seconds, including the TLS handshake.
CONNECT_WAIT = 5.0
# A node lets 200 requests wait for events, so those cannot delay the renewal of a lock.
CONNECTIONS_MAX = 256


class UntrustedError(QuipuError):
    """The certificate of a node is not trusted."""


@dataclass
class Request:
    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes | None


class Wire:
    """The connection of one attempt. Until the attempt has one, it certainly has no effect."""

    transport: asyncio.Transport | None = None

    @property
    def is_sent(self) -> bool:
        return self.transport is not None

    def discard_unsent(self) -> None:
        """A connection that is closed would still send what it has buffered."""
        # A transport that has finished closing lacks some of its attributes.
        with suppress(AttributeError):
            if self.transport and self.transport.is_closing():
                self.transport.abort()


current_wire: ContextVar[Wire] = ContextVar("current_wire")


class WiredRequest(aiohttp.ClientRequest):
    async def send(self, conn: Connection) -> aiohttp.ClientResponse:
        if self.method == "CONNECT":
            return await super().send(conn)

        wire = current_wire.get()
        if wire.is_sent:
            # aiohttp repeats PUT and DELETE by itself, which would hide that the first may have taken effect.
            raise aiohttp.ServerDisconnectedError()
        wire.transport = conn.transport
        return await super().send(conn)


@per_process
def session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, limit_per_host=CONNECTIONS_MAX, resolver=aiohttp.ThreadedResolver()),
        timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_WAIT),
        cookie_jar=aiohttp.DummyCookieJar(),
        request_class=WiredRequest,
    )


class Node:
    def __init__(self, url: str, ca: str | None) -> None:
        parsed = URL(url)
        if parsed.scheme not in ("http", "https") or not parsed.host:
            raise ValueError(f"a node is {url!r}: use its HTTP port, such as http://127.0.0.1:8080")
        self.url = url.rstrip("/")
        self.proxy = proxy_for(parsed.scheme, parsed.host)
        self._tls = trusting(ca) if parsed.scheme == "https" else None

    async def send(self, request: Request, wire: Wire) -> Any:
        """Returns the JSON of a successful response. It has no timeout."""
        current_wire.set(wire)
        try:
            async with session().request(
                request.method,
                URL(self.url + request.target, encoded=True),
                headers=request.headers,
                data=request.body,
                ssl=self._tls or True,
                proxy=self.proxy,
                allow_redirects=False,
            ) as response:
                return self._parse(response, await response.read())
        except (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError) as failure:
            # The failure may contain the request's headers, and so the token.
            raise self._explain(failure, wire) from None
        finally:
            wire.discard_unsent()

    def _parse(self, response: aiohttp.ClientResponse, body: bytes) -> Any:
        problem = {"status": response.status, "detail": f"{self.url} returned {response.status} {response.reason}"}
        try:
            if response.status < 300:
                return json.loads(body) if body else None
            if response.content_type == "application/problem+json":
                problem |= json.loads(body)
        except ValueError:
            raise unreachable(f"{self.url} did not return JSON: check QUIPU_URL", is_sent=True) from None
        raise QuipuError(problem)

    def _explain(self, failure: Exception, wire: Wire) -> QuipuError:
        cause = failure.__cause__
        if not isinstance(failure, aiohttp.ClientConnectorError):
            cause = failure

        if isinstance(failure, aiohttp.ClientConnectorCertificateError) and not wire.is_sent:
            advice = "QUIPU_TLS_CA must be the node's CA, and QUIPU_URL a host in its certificate"
            detail = f"{self.url}: {failure.certificate_error}: {advice}"
            return UntrustedError({"status": 400, "detail": detail, "effect": "none"})

        return unreachable(f"{self.url}: {cause}: the node is down, or QUIPU_URL is wrong", is_sent=wire.is_sent)


@cache
def trusting(ca: str | None) -> ssl.SSLContext:
    try:
        return ssl.create_default_context(cafile=ca)
    except OSError as error:
        raise ValueError(f"QUIPU_TLS_CA is {ca!r}: {error}: use the path of a PEM file") from None


def proxy_for(scheme: str, host: str) -> str | None:
    # A proxy cannot reach this machine's loopback interface.
    if is_loopback(host):
        return None
    proxy = urllib.request.getproxies_environment().get(scheme)
    if not proxy or urllib.request.proxy_bypass(host):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
