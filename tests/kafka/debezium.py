"""Runs Debezium's connector for PostgreSQL in Kafka Connect, against three nodes."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from typing import Callable, Iterator, NamedTuple

import foreign_build
from cluster import Cluster
from foreign_tools import configure_worker, http
from install import NotInstalled, require
from node import WAIT, assert_equal, until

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
    """Installs Debian's PostgreSQL if it is missing, which only root can do."""

    def find() -> Path | None:
        return max((it.parent for it in Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)

    if not find():
        if os.geteuid() != 0:
            raise NotInstalled("run `apt-get install postgresql` as root")
        # Another suite may be installing its packages at the same time.
        apt = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-o", "DPkg::Lock::Timeout=300"]
        require(*apt, "update", "-qq")
        require(*apt, "install", "-y", "-qq", "--no-install-recommends", "postgresql")
        # The package starts a server that the test does not use.
        subprocess.run(["service", "postgresql", "stop"], capture_output=True, check=False)
    return Tools(foreign_build.connect("debezium"), find())


@contextmanager
def database(cluster: Cluster, programs: Path, port: str) -> Iterator[Callable[[str], list[str]]]:
    """Runs a temporary server, and yields a function that executes a statement."""
    with tempfile.TemporaryDirectory(prefix="quipu-postgresql-") as data:
        launch = ["env", f"--chdir={data}"]
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(data, "postgres")
            launch += ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        cluster.run([*launch, programs / "initdb", "--no-sync", "--auth=trust", "--username=postgres", data])
        settings = ["--wal_level=logical", "--fsync=off", "--listen_addresses=127.0.0.1", "--unix_socket_directories="]
        server = cluster.start([*launch, programs / "postgres", "-D", data, f"--port={port}", *settings])
        login = ["--host=127.0.0.1", f"--port={port}", "--username=postgres"]
        try:
            until("PostgreSQL", lambda: subprocess.run([programs / "pg_isready", "--quiet", *login]).returncode == 0)
            yield lambda statement: cluster.run([programs / "psql", *login, "--command", statement])
        finally:
            # Unlike SIGKILL, this also stops the server's children and frees its shared memory.
            server.child.send_signal(signal.SIGQUIT)
            server.child.wait(WAIT)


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

    with database(cluster, tools.postgresql, port) as sql:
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
