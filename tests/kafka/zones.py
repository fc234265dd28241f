"""Consumers with `client.rack`, on three nodes in three racks."""

import signal
from urllib.request import ProxyHandler, build_opener

from cluster import NODES, Cluster
from node import WAIT, assert_equal, until

TOPIC = "zoned"


class Zones(Cluster):
    def settings_of(self, node: int) -> list[str]:
        return [*self.settings, f"node.rack=zone-{node}"]

    def served_bytes(self, node: int) -> float:
        url = f"http://{self.listeners[node]['metrics']}/metrics"
        with build_opener(ProxyHandler({})).open(url, timeout=WAIT) as response:
            lines = response.read().decode().splitlines()
        return sum(float(it.split()[-1]) for it in lines if it.startswith("quipu_topic_out_bytes_total{") and TOPIC in it)


def consumers_read_from_their_rack_and_lose_nothing_while_its_node_fails(cluster: Zones, programs: dict) -> None:
    cluster.create_topic(TOPIC, 1)
    follower = cluster.leader_of(TOPIC) % len(NODES) + 1
    variables = {"KAFKA_RACK": f"zone-{follower}", "KAFKA_ASSIGN": "1"}
    consumers = [client.consume(cluster, name, [TOPIC], **variables) for name, client in programs.items()]
    values = []

    def exchange() -> None:
        """Publishes some records, and checks that each consumer has read every record once."""
        for _ in range(5):
            values.append(str(len(values)))
            cluster.quipu("pub", TOPIC, values[-1], "--key=k")
        for consumer in consumers:
            until("the new records", lambda: len(consumer.lines()) >= len(values))
            assert_equal([line.split("\t")[5] for line in consumer.lines()], values)

    def remote_bytes() -> float:
        return sum(cluster.served_bytes(node) for node in NODES if node != follower)

    def reads_locally() -> bool:
        before = remote_bytes()
        exchange()
        return remote_bytes() == before

    until("reads from the follower", reads_locally)
    assert cluster.served_bytes(follower) > 0

    cluster.kill(follower)
    exchange()
    cluster.start_node(follower)
    until("reads from the restarted follower", reads_locally)

    cluster.nodes[follower].child.send_signal(signal.SIGSTOP)
    exchange()
    cluster.nodes[follower].child.send_signal(signal.SIGCONT)
    until("reads from the resumed follower", reads_locally)
