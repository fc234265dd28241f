"""Runs Debezium's connector for PostgreSQL in Kafka Connect, against three nodes."""

import json
import time
from pathlib import Path
from typing import NamedTuple

import foreign_build
import postgresql
from cluster import Cluster
from foreign_tools import configure_worker, http
from node import assert_equal, until

ROWS, HEARTBEATS = "shop.public.orders", "__debezium-heartbeat.shop"
# Seconds. A call that waits for the killed node would block the connector for a minute.
PAUSE_MAX = 30
# Seconds for which rows are inserted after the kill. The worker commits many times meanwhile.
OUTAGE = 20


class Tools(NamedTuple):
    """The command that starts a worker, and the directory with the programs of PostgreSQL."""

    worker: list
    postgresql: Path


def tools() -> Tools:
    return Tools(foreign_build.connect("debezium"), postgresql.programs())


def debezium_delivers_every_row_and_heartbeats_while_a_node_is_killed(cluster: Cluster, tools: Tools) -> None:
    port = cluster.reserve_address().split(":")[1]
    connector = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": "127.0.0.1",
        "database.port": port,
        "database.user": "postgres",
        "database.dbname": "postgres",
        "topic.prefix": "shop",
        "heartbeat.interval.ms": "1000",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
    }
    inserted: list[int] = []

    def events(topic: str) -> list[dict]:
        worker.assert_running()
        return cluster.events(topic) if topic in (it["name"] for it in cluster.query("topic", "list")) else []

    def changes() -> dict[int, str]:
        """The operation of each row: `r` in the snapshot, `c` afterwards. Connect allows repeats."""
        values = (it["value"] for it in events(ROWS))
        return {it["after"]["id"]: it["op"] for it in values}

    def insert(count: int) -> None:
        sql(f"INSERT INTO orders SELECT generate_series({len(inserted)}, {len(inserted) + count - 1})")
        inserted.extend(range(len(inserted), len(inserted) + count))

    def wait_for_rows() -> float:
        """Returns the seconds that it waited."""
        began = time.monotonic()
        until(f"{len(inserted)} rows", lambda: sorted(changes()) == inserted)
        return time.monotonic() - began

    def wait_for_heartbeat() -> None:
        before = len(events(HEARTBEATS))
        until("a new heartbeat", lambda: len(events(HEARTBEATS)) > before)

    with postgresql.database(cluster, tools.postgresql, port) as sql:
        sql("CREATE TABLE orders (id integer PRIMARY KEY)")
        insert(100)
        url = f"http://{configure_worker(cluster)}/connectors/shop"
        worker = cluster.start([*tools.worker, "worker.properties"])
        until("the connector", lambda: http(worker, f"{url}/config", connector))
        wait_for_rows()
        insert(100)
        wait_for_rows()
        wait_for_heartbeat()
        until("the connector's offset", lambda: json.loads(http(worker, f"{url}/offsets") or "{}").get("offsets"))

        insert(100)
        cluster.kill(cluster.leader_of(ROWS))
        killed, pauses = time.monotonic(), []
        while time.monotonic() < killed + OUTAGE:
            insert(10)
            pauses.append(wait_for_rows())
        print(f"{len(inserted)} rows; the longest pause was {max(pauses):.1f} s", flush=True)
        wait_for_heartbeat()
        assert_equal(changes(), {id: "r" if id < 100 else "c" for id in inserted})
        assert max(pauses) < PAUSE_MAX, f"no row arrived for {max(pauses):.0f} s"
