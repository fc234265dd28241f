"""Three nodes that require TLS and a token. The tests share them, each with its own topics."""

import json
import os
import shutil
import sys
from urllib.parse import quote
from urllib.request import ProxyHandler, build_opener

import postgresql
import pytest
from cluster import Cluster
from node import Fixture, Process, until
from prometheus_client import start_http_server

from quipu import Bus
from quipu._calls.http import Node
from quipu._calls.io import drive
from quipu._calls.nodes import Nodes
from quipu._errors import unreachable
from quipu._time import Deadline


class HttpCluster(Cluster):
    def reserve_listeners(self) -> dict[str, str]:
        return super().reserve_listeners() | {"http": self.reserve_address()}

    def python(self, *arguments: object, **variables: str) -> Process:
        inherited = {name: os.environ[name] for name in ("PYTHONPATH", "QUIPU_URL", "QUIPU_TOKEN")}
        return self.start([sys.executable, *arguments], **inherited | variables)

    def figure(self, topic: str, name: str) -> list[int]:
        """A figure of each queue of the topic."""
        return [it[name] for it in self.query("queue", "list", f"--topic={topic}")]

    def wait_settled(self, topic: str, queues: int = 1) -> None:
        until(f"empty queues of {topic}", lambda: self.figure(topic, "state") == ["empty"] * queues)

    def dead_letters(self, topic: str, *headers: str) -> list[tuple]:
        letters = [(it["value"], dict(it["headers"])) for it in self.events(f"{topic}.dlq")]
        return [(value, *(found.get(f"quipu-dlq-{it}") for it in headers)) for value, found in letters]


@pytest.fixture(scope="session")
def shared():
    with HttpCluster(secure=True) as cluster:
        yield cluster, cluster.token("service", "publish:*", "subscribe:*", "create:*", "join:*")


class DatabaseHost(Fixture):
    """Owns the database server, because the fixture `cluster` kills its own programs after each test."""

    def start_nodes(self) -> None:
        pass


@pytest.fixture(scope="session")
def postgres():
    """The URL of a PostgreSQL server. The tests share its database, each with its own tables."""
    with DatabaseHost() as owner:
        port = owner.reserve_address().split(":")[1]
        with postgresql.database(owner, postgresql.programs(), port):
            yield f"postgresql://postgres@127.0.0.1:{port}/postgres"


@pytest.fixture
def empty_database(postgres, cluster):
    """The URL of a database that no other test uses."""
    name = f"db_{os.urandom(8).hex()}"
    cluster.run(["psql", postgres, f"--command=CREATE DATABASE {name}"])
    return postgres.removesuffix("postgres") + name


@pytest.fixture
def cluster(shared, monkeypatch):
    cluster, token = shared
    monkeypatch.setenv("QUIPU_URL", ",".join(f"https://{it['http']}" for it in cluster.listeners.values()))
    monkeypatch.setenv("QUIPU_TLS_CA", cluster.environment["QUIPU_TLS_CA"])
    monkeypatch.setenv("QUIPU_TOKEN", token)
    yield cluster
    print(cluster.output())
    cluster.kill_programs()


@pytest.fixture
def topic(request, cluster):
    """The name of a topic that does not exist yet."""
    return request.node.name.replace("[", "-").rstrip("]")


@pytest.fixture
def lose_response(cluster, monkeypatch):
    """A function after whose call the next successful response is lost, if its path contains the given text."""

    send = Node.send
    losses = []

    async def send_and_lose(node, request, wire):
        response = await send(node, request, wire)
        if losses and losses[0] in request.target:
            del losses[0]
            raise unreachable("the response is lost", is_sent=True)
        return response

    monkeypatch.setattr(Node, "send", send_and_lose)
    return lambda path="": losses.append(path)


@pytest.fixture
def bus(cluster):
    return Bus("test")


@pytest.fixture
def api(cluster):
    """The blocking form of `Nodes.request`."""
    return lambda method, path, **options: drive(Nodes("test").request(method, path, Deadline(60), **options))


@pytest.fixture
def prometheus(cluster):
    """A function that queries a Prometheus, which scrapes this process and the nodes."""
    if not shutil.which("prometheus"):
        pytest.skip("Prometheus is not installed")
    server, _ = start_http_server(0, "127.0.0.1")
    targets = [f"127.0.0.1:{server.server_port}", *(it["metrics"] for it in cluster.listeners.values())]
    job = {"job_name": "all", "scrape_interval": "1s", "static_configs": [{"targets": targets}]}
    (cluster.home / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    address = cluster.reserve_address()
    process = cluster.start(
        ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}"]
    )
    until("Prometheus", lambda: process.assert_running() or "ready to receive" in process.read("err"))

    def query(expression, service):
        with build_opener(ProxyHandler({})).open(
            f"http://{address}/api/v1/query?query={quote(expression)}"
        ) as response:
            series = json.load(response)["data"]["result"]
        return [float(it["value"][1]) for it in series if it["metric"].get("service") == service]

    yield query
    server.shutdown()
    server.server_close()
