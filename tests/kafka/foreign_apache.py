"""Runs the known failures, or the tests in TESTS, against three nodes of Apache Kafka.

A test that also fails there does not show a defect of Quipu. The results are only printed, so these
suites fail only if no test ran or a node exited.
"""

import json
from pathlib import Path

import clients
import foreign_build
import foreign_suites
from cluster import NODES
from node import Fixture, Process, until

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
NODE_LOGIN = (
    'org.apache.kafka.common.security.plain.PlainLoginModule required username="node" password="node" user_node="node";'
)


class ApacheKafka(Fixture):
    """Three nodes on free ports. Each is a broker and a controller."""

    secure = False
    members = NODES

    def __init__(self, create_topics: bool = True):
        self.java = foreign_build.apache_kafka()
        self.settings = {
            "process.roles": "broker,controller",
            "controller.listener.names": "CONTROLLER",
            # The settings of librdkafka's scenarios.
            "auto.create.topics.enable": str(create_topics).lower(),
            "num.partitions": 4,
            "default.replication.factor": 3,
            # Some tests deny access to their own topics.
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "allow.everyone.if.no.acl.found": "true",
            # The controllers must elect a leader before they can read the ACLs, so they log in as a super user.
            "super.users": "User:node",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
            "sasl.mechanism.controller.protocol": "PLAIN",
            "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
            "listener.name.controller.plain.sasl.jaas.config": NODE_LOGIN,
            # With the default of 50, the first group and the first transaction wait long.
            "offsets.topic.num.partitions": 3,
            "transaction.state.log.num.partitions": 3,
            # Flink's default timeout, which is also Quipu's limit.
            "transaction.max.timeout.ms": 3_600_000,
        }

    def start_nodes(self) -> None:
        self.brokers = {node: self.reserve_address() for node in self.members}
        controllers = {node: self.reserve_address() for node in self.members}
        for node in self.members:
            settings = self.settings | {
                "node.id": node,
                "log.dirs": self.home / f"node-{node}",
                "listeners": f"PLAINTEXT://{self.brokers[node]},CONTROLLER://{controllers[node]}",
                "controller.quorum.voters": ",".join(f"{peer}@{it}" for peer, it in controllers.items()),
            }
            (self.home / f"{node}.properties").write_text("".join(f"{key}={it}\n" for key, it in settings.items()))
            self.run([*self.java, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", f"{node}.properties"])
        for node in self.members:
            self.start_node(node)
        self.wait_healthy()
        self.add_script("kafka-acls.sh", [*self.java, "org.apache.kafka.tools.AclCommand"])

    def start_node(self, node: int) -> None:
        server = [*self.java, "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info", "kafka.Kafka"]
        self.nodes[node] = Process([*server, f"{node}.properties"], self.home, self.environment)

    def kill(self, node: int) -> None:
        self.nodes[node].assert_running()
        self.nodes[node].kill()

    def wait_healthy(self) -> None:
        """Waits until all nodes have started and all replicas are in sync."""

        def in_sync() -> bool:
            topics = json.loads("".join(self.run(["kcat", "-b", self.servers, "-L", "-J", "-m", "60"])))["topics"]
            return all(len(it["isrs"]) == len(it["replicas"]) for topic in topics for it in topic["partitions"])

        for it in self.nodes.values():
            until("Apache Kafka", lambda: it.assert_running() or "Kafka Server started" in it.read("err"))
        until("replicas in sync", in_sync)

    def create_topic(self, topic: str, partitions: int) -> None:
        options = [f"--bootstrap-server={self.servers}", f"--topic={topic}", f"--partitions={partitions}"]
        self.run([*clients.confluent().runtime, clients.HERE / "foreign_topics.py", "--create", *options, "--replication-factor=3"])


class SingleBroker(ApacheKafka):
    members = (1,)

    def __init__(self):
        super().__init__(create_topics=False)
        self.settings |= {f"{it}.replication.factor": 1 for it in ("default", "offsets.topic", "transaction.state.log")}
        self.settings |= {"transaction.state.log.min.isr": 1, "controller.quorum.append.linger.ms": 0}


def without_topic_creation() -> ApacheKafka:
    return ApacheKafka(create_topics=False)


def selection(suite: str) -> foreign_suites.Selection:
    return foreign_suites.named_tests() or foreign_suites.known_failures(suite).__contains__


def librdkafka_reports_its_results(cluster: ApacheKafka, directory: Path) -> None:
    foreign_suites.run_librdkafka(cluster, without_topic_creation, directory, selection("librdkafka"), "apache-librdkafka")


def librdkafka_reports_its_results_with_the_consumer_protocol(cluster: ApacheKafka, directory: Path) -> None:
    suite = "librdkafka-groups"
    foreign_suites.run_librdkafka(
        cluster, without_topic_creation, directory, selection(suite), f"apache-{suite}", **foreign_suites.CONSUMER_PROTOCOL
    )


def rskafka_reports_its_results(cluster: ApacheKafka, directory: Path) -> None:
    foreign_suites.run_rskafka(cluster, directory, selection("rskafka"), "apache-rskafka")
