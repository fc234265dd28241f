"""Failover, retries and shared requests, against scripted responses."""

import asyncio
import json

import pytest

from quipu import Bus, PublishError, QuipuError
from quipu._calls.http import Node, UntrustedError
from quipu._calls.io import spawn
from quipu._calls.nodes import Failover
from quipu._errors import unreachable

pytestmark = pytest.mark.quick


def failover(count):
    return Failover([Node(f"http://127.0.0.1:{port + 1}", None) for port in range(count)])


def values_of(request):
    return [json.loads(json.loads(it)["value"]) for it in request.body.splitlines()]


def stored(request):
    return {"results": [{"offset": it} for it in values_of(request)]}


def test_an_attempt_leaves_time_for_the_untried_nodes():
    nodes = failover(3)
    for expected in (2, 2, 4, 2):
        assert nodes.patience(4) == expected
        nodes.leave(nodes.current)


def test_after_a_timeout_only_the_other_nodes_get_time_for_a_slow_commit():
    nodes = failover(2)
    nodes.timed_out(nodes.current, "/a")
    for expected in (12, 27, 12):
        assert nodes.patience(60) == expected
        nodes.leave(nodes.current)


def test_a_quick_retry_ends_the_longer_waits():
    nodes = failover(2)
    nodes.timed_out(nodes.current, "/a")
    nodes.leave(nodes.current)
    for path, seconds, expected in [("/b", 0, 27), ("/a", 5, 27), ("/a", 0, 12), ("/b", 13, 27)]:
        nodes.succeeded(path, seconds)
        assert nodes.patience(60) == expected


def test_only_remote_nodes_are_reached_through_a_proxy(monkeypatch):
    monkeypatch.setenv("http_proxy", "proxy:3128")
    monkeypatch.setenv("no_proxy", "near")
    for host in ("127.0.0.1", "localhost", "[::1]", "near"):
        assert Node(f"http://{host}:8080", None).proxy is None
    assert Node("http://far:8080", None).proxy == "http://proxy:3128"


def test_a_node_with_an_untrusted_certificate_is_skipped(monkeypatch):
    async def respond(node, request, wire):
        if node.url.endswith(":1"):
            raise UntrustedError({"status": 400, "detail": "untrusted", "effect": "none"})
        return stored(request)

    monkeypatch.setattr(Node, "send", respond)
    assert Bus("test", url="127.0.0.1:1,127.0.0.1:2").publish(7, topic="fees").offset == 7


def test_only_unconfirmed_events_are_repeated_and_an_unknown_effect_stays(monkeypatch):
    lost = unreachable("lost", is_sent=True).problem
    busy = unreachable("busy", is_sent=False).problem
    invalid = {"status": 422, "detail": "invalid", "effect": "none", "fields": {"line": "1"}}
    problems = [
        lost | {"results": [{"offset": 0}, {"error": lost}, {"error": busy}, {"error": busy}]},
        invalid,
        invalid,
    ]
    requests = []

    async def respond(node, request, wire):
        requests.append(values_of(request))
        if problems:
            raise QuipuError(problems.pop(0))
        return stored(request)

    monkeypatch.setattr(Node, "send", respond)
    error = pytest.raises(PublishError, Bus("test").publish_many, range(4), topic="fees").value
    assert requests == [[0, 1, 2, 3], [1, 2, 3], [2, 3], [3]]
    assert [it.effect for it in error.results[1:3]] == ["unknown", "none"]
    assert [it.value for it in error.failed] == [1, 2]


@pytest.mark.parametrize(("is_sent", "expected"), [(False, [2]), (True, [1, 2])])
def test_a_cancelled_call_leaves_a_shared_request_unless_that_is_sent(monkeypatch, is_sent, expected):
    bus = Bus("test")
    is_shared = asyncio.Event()
    is_cancelled = asyncio.Event()
    requests = []

    async def respond(node, request, wire):
        if values_of(request) == [1, 2]:
            wire.transport = asyncio.Transport() if is_sent else None
            is_shared.set()
            await is_cancelled.wait()
        requests.append(values_of(request))
        return stored(request)

    async def main():
        calls = [asyncio.create_task(bus.aio.publish(it, topic="fees")) for it in range(3)]
        await is_shared.wait()
        calls[1].cancel()
        await asyncio.wait([calls[1]])
        is_cancelled.set()
        return await calls[2]

    monkeypatch.setattr("quipu._events.lane.REQUESTS_MAX", 1)
    monkeypatch.setattr(Node, "send", respond)
    assert spawn(main()).result(60).offset == 2
    assert requests == [[0], expected]
