"""Three nodes with an archive in SeaweedFS, for the suite and for `benches/archive.py`."""

import re
import uuid
from contextlib import closing
from http.client import HTTPConnection

from cluster import Cluster
from node import WAIT, until
from seaweed import Seaweed

# Each segment is released as soon as it is uploaded.
ARCHIVED = ("archive=on", "local-retention-bytes=0")
# The shortest time after which the last segment is sealed, and therefore uploaded.
SEALED_SOON = "segment-time=10s"
# A new replica then installs a snapshot, as in a cluster that has run for longer than a test.
NO_OLD_ENTRIES = "storage.journal-entries-kept=0"


class ArchivedCluster(Cluster):
    """A cluster whose archive is a new folder of the bucket. `variables` has the nodes' AWS_* variables."""

    def __init__(self, s3: Seaweed, *settings: str):
        super().__init__(*settings)
        self.s3 = s3
        self.folder = uuid.uuid4().hex
        self.url = f"{s3.url}/{self.folder}"
        self.variables = dict(s3.environment)

    def settings_of(self, node: int) -> list[str]:
        return [*self.settings, f"archive.url={self.url}"]

    def start_node(self, node: int, **variables: str) -> None:
        self.environment |= self.variables | variables
        super().start_node(node)

    def swap_last_node(self) -> tuple[int, int]:
        """Kills the last node, and waits until an empty one has joined. Returns the old and the new id."""
        *others, old = self.members
        new = old + 1
        self.kill(old)
        del self.nodes[old], self.listeners[old], self.brokers[old]

        self.members = (*others, new)
        self.listeners[new] = self.reserve_listeners()
        self.brokers[new] = self.listeners[new]["kafka"]
        self.environment["KAFKA_SERVERS"] = self.servers
        self.environment["QUIPU_SERVERS"] = ",".join(self.listeners[it]["client"] for it in others)
        self.start_node(new)

        until(f"node {new} to join", lambda: self.live_nodes() == set(self.members))
        return old, new

    def live_nodes(self) -> set[int]:
        return {it["node_id"] for it in self.query("node", "list") if it["is_alive"]}

    def create_topic(self, topic: str, partitions: int, *settings: str) -> None:
        self.quipu("topic", "create", topic, f"--partitions={partitions}", *(f"--config={it}" for it in settings))

    def alter_topic(self, topic: str, *settings: str) -> None:
        self.quipu("topic", "alter", topic, "--yes", *(f"--config={it}" for it in settings))

    def topic_id(self, topic: str) -> str:
        return self.query("topic", "describe", topic)["topic_id"]

    def partitions(self, topic: str) -> list[dict]:
        """The descriptions of the partitions, once all of them have their offsets."""

        def described() -> list[dict]:
            partitions = self.query("topic", "describe", topic)["partitions"]
            return partitions if all(it["high_watermark"] is not None for it in partitions) else []

        return until(f"the offsets of {topic}", described)

    def objects(self, topic_id: str) -> list[str]:
        """The names of the topic's objects that have batches."""
        return [it for it in self.s3.names(self.folder) if topic_id in it and it.endswith(".log")]

    def local_bytes(self, node: int, topic_id: str) -> int:
        """The size of the topic's segments on the node's disk."""
        while True:
            try:
                segments = self.home.glob(f"node-{node}/partitions/{topic_id}-*/*.log")
                return sum(it.stat().st_size for it in segments)
            except FileNotFoundError:
                # The node has just deleted a segment.
                continue

    def wait_released(self, topic: str, *nodes: int) -> None:
        """Waits until the archive has the whole topic, and these nodes, or else all, have none of it."""

        def is_archived(partition: dict) -> bool:
            return archive_end(partition) == partition["high_watermark"]

        until(f"the upload of {topic}", lambda: all(map(is_archived, self.partitions(topic))))
        topic_id = self.topic_id(topic)
        for node in nodes or self.members:
            until(f"node {node} to release {topic}", lambda: self.local_bytes(node, topic_id) == 0)

    def metric(self, node: int, name: str, **labels: str) -> float:
        """The sum of the node's series that have these labels."""
        with closing(HTTPConnection(self.listeners[node]["metrics"], timeout=WAIT)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()

        wanted = [f'{label}="{value}"' for label, value in labels.items()]
        series = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", text, re.M)
        return sum(float(value) for found, value in series if all(it in found for it in wanted))

    def requests(self, **labels: str) -> float:
        """The number of requests to the bucket that the nodes have counted."""
        return sum(self.metric(it, "quipu_archive_requests_total", **labels) for it in self.members)


def archive_end(partition: dict) -> int:
    return partition["archive"]["end"] if partition.get("archive") else 0
