"""Runs Kafka Connect and kafka_exporter against three nodes."""

import json
import re
import urllib.request
from contextlib import suppress

from clients import Kcat
from cluster import NODES, Cluster
from node import WAIT, Process, assert_equal, until

STRINGS = "org.apache.kafka.connect.storage.StringConverter"


def http(program: Process, url: str, body: dict | None = None) -> str:
    """The response to a GET, or to a PUT of the body. It is empty if the request fails."""
    program.assert_running()
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method="PUT" if body else "GET")
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(OSError), direct.open(request, timeout=WAIT) as response:
        return response.read().decode()
    return ""


def configure_worker(cluster: Cluster, extra: dict | None = None) -> str:
    """Writes worker.properties for Kafka Connect, and returns the address of its REST API."""
    address = cluster.reserve_address()
    settings = {
        "bootstrap.servers": cluster.servers,
        "group.id": "connect",
        "listeners": f"http://{address}",
        "key.converter": STRINGS,
        "value.converter": STRINGS,
        "offset.flush.interval.ms": 500,
        # A new worker takes over soon after the kill of the old one.
        "scheduled.rebalance.max.delay.ms": 0,
        "consumer.session.timeout.ms": 10000,
        # The default also scans every class on the class path, which takes long.
        "plugin.discovery": "service_load",
        **{f"{it}.storage.topic": f"connect-{it}" for it in ("config", "offset", "status")},
        **(extra or {}),
    }
    (cluster.home / "worker.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return address


def connect_copies_every_line_while_each_node_is_killed_in_turn(cluster: Cluster, connect: list) -> None:
    """Killing every node once covers the leaders of all topics and the coordinators of both groups."""
    source, sink, address = cluster.home / "source.txt", cluster.home / "sink.txt", configure_worker(cluster)
    connectors = {
        "source": {"connector.class": "FileStreamSource", "file": str(source), "topic": "lines"},
        "sink": {"connector.class": "FileStreamSink", "file": str(sink), "topics": "lines"},
    }
    lines: list[str] = []

    def append() -> None:
        lines.extend(f"line {n}\n" for n in range(len(lines), len(lines) + 100))
        with open(source, "a") as file:
            file.writelines(lines[-100:])

    def copied() -> list[str]:
        """The lines of the sink without repeats, which Connect allows."""
        worker.assert_running()
        return list(dict.fromkeys(sink.read_text().splitlines(keepends=True)))

    def query(path: str) -> dict:
        return json.loads(http(worker, f"http://{address}/connectors/{path}") or "{}")

    def wait_for_copy() -> None:
        until("all lines in the sink", lambda: set(copied()) == set(lines))
        until("the offsets of the sink", lambda: cluster.committed("connect-sink") >= len(lines))
        position = [{"position": source.stat().st_size}]
        until("the source's offset", lambda: [it["offset"] for it in query("source/offsets").get("offsets", [])] == position)

    cluster.quipu("topic", "create", "lines")
    sink.touch()
    append()
    worker = cluster.start([*connect, "worker.properties"])
    for name, config in connectors.items():
        until(f"the {name} connector", lambda: http(worker, f"http://{address}/connectors/{name}/config", config))
    wait_for_copy()

    for node in NODES:
        append()
        cluster.kill(node)
        append()
        until(f"all lines in the sink without node {node}", lambda: set(copied()) == set(lines))
        cluster.start_node(node)
        cluster.wait_healthy()
    wait_for_copy()

    # A new worker finds the connectors and their offsets in the topics.
    worker.kill()
    stored = len(cluster.events("lines"))
    append()
    worker = cluster.start([*connect, "worker.properties"])
    wait_for_copy()
    assert_equal(len(cluster.events("lines")), stored + 100)
    assert_equal(copied(), lines)
    for name in connectors:
        until(f"a running {name}", lambda: [it["state"] for it in query(f"{name}/status").get("tasks", [])] == ["RUNNING"])


def kafka_exporter_shows_the_lag_of_each_partition(cluster: Cluster, exporter: str) -> None:
    def publish(count: int) -> None:
        for partition in range(3):
            cluster.run([*kcat, "-P", "-t", "fees", "-p", str(partition)], "paid\n" * count * (partition + 1))

    def lags() -> dict[int, int]:
        sample = r'^kafka_consumergroup_lag{consumergroup="sms",partition="(\d+)",topic="fees"} (\S+)$'
        return {int(index): int(lag) for index, lag in re.findall(sample, http(program, url), re.M)}

    kcat = [*Kcat().command(cluster, {}), "-Xenable.idempotence=true"]
    cluster.quipu("topic", "create", "fees", "--partitions=3")
    publish(5)
    member = cluster.start([*kcat, "-Xauto.offset.reset=earliest", "-G", "sms", "fees"])
    until("the offset commits", lambda: cluster.committed("sms") == 30)
    address = cluster.reserve_address()
    url = f"http://{address}/metrics"
    servers = (f"--kafka.server={it}" for it in cluster.brokers.values())
    program = cluster.start([exporter, *servers, f"--web.listen-address={address}", "--refresh.metadata=1s"])
    until("no lag", lambda: lags() == {0: 0, 1: 0, 2: 0})

    member.stop()
    publish(7)
    until("the lag of the empty group", lambda: lags() == {0: 7, 1: 14, 2: 21})
    cluster.kill(cluster.leader_of("fees"))
    publish(1)
    until("the lag without a node", lambda: lags() == {0: 8, 1: 16, 2: 24})
