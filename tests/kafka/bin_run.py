"""One run of a program from Kafka's bin/: what exists before it, and what can be observed afterwards."""

import json
import re
import shlex
import time
from contextlib import ExitStack, suppress

import foreign_tools
from node import WAIT, Fixture, Process, until

TOOLS = "org.apache.kafka.tools"
SERVERS = "--bootstrap-server {servers}"
# The main class of each script of Kafka 4.3 that connects to a broker, and its first arguments.
PROGRAMS = {
    "connect-distributed": "org.apache.kafka.connect.cli.ConnectDistributed",
    "connect-mirror-maker": "org.apache.kafka.connect.mirror.MirrorMaker",
    "connect-standalone": "org.apache.kafka.connect.cli.ConnectStandalone",
    "kafka-acls": f"{TOOLS}.AclCommand {SERVERS}",
    "kafka-broker-api-versions": f"{TOOLS}.BrokerApiVersionsCommand {SERVERS}",
    "kafka-client-metrics": f"{TOOLS}.ClientMetricsCommand {SERVERS}",
    "kafka-cluster": f"{TOOLS}.ClusterTool",
    "kafka-configs": f"kafka.admin.ConfigCommand {SERVERS}",
    "kafka-console-consumer": f"{TOOLS}.consumer.ConsoleConsumer {SERVERS}",
    "kafka-console-producer": f"{TOOLS}.ConsoleProducer {SERVERS}",
    "kafka-console-share-consumer": f"{TOOLS}.consumer.ConsoleShareConsumer {SERVERS}",
    "kafka-consumer-groups": f"{TOOLS}.consumer.group.ConsumerGroupCommand {SERVERS} --timeout 60000",
    "kafka-consumer-perf-test": f"{TOOLS}.ConsumerPerformance {SERVERS} --timeout 60000",
    "kafka-delegation-tokens": f"{TOOLS}.DelegationTokenCommand {SERVERS} --command-config /dev/null",
    "kafka-delete-records": f"{TOOLS}.DeleteRecordsCommand {SERVERS}",
    "kafka-e2e-latency": f"{TOOLS}.EndToEndLatency {SERVERS}",
    "kafka-features": f"{TOOLS}.FeatureCommand {SERVERS}",
    "kafka-get-offsets": f"{TOOLS}.GetOffsetShell {SERVERS}",
    "kafka-groups": f"{TOOLS}.GroupsCommand {SERVERS}",
    "kafka-leader-election": f"{TOOLS}.LeaderElectionCommand {SERVERS}",
    "kafka-log-dirs": f"{TOOLS}.LogDirsCommand {SERVERS}",
    "kafka-metadata-quorum": f"{TOOLS}.MetadataQuorumCommand {SERVERS}",
    "kafka-producer-perf-test": f"{TOOLS}.ProducerPerformance {SERVERS}",
    "kafka-reassign-partitions": f"{TOOLS}.reassign.ReassignPartitionsCommand {SERVERS}",
    "kafka-replica-verification": f"{TOOLS}.ReplicaVerificationTool --broker-list {{servers}}",
    "kafka-share-consumer-perf-test": f"{TOOLS}.ShareConsumerPerformance {SERVERS} --timeout 60000",
    "kafka-share-groups": f"{TOOLS}.consumer.group.ShareGroupCommand {SERVERS} --timeout 60000",
    "kafka-streams-application-reset": f"{TOOLS}.StreamsResetter {SERVERS}",
    "kafka-streams-groups": f"{TOOLS}.streams.StreamsGroupCommand {SERVERS} --timeout 60000",
    "kafka-topics": f"{TOOLS}.TopicCommand {SERVERS}",
    "kafka-transactions": f"{TOOLS}.TransactionsCommand {SERVERS}",
    "kafka-verifiable-consumer": f"{TOOLS}.VerifiableConsumer {SERVERS}",
    "kafka-verifiable-producer": f"{TOOLS}.VerifiableProducer {SERVERS}",
    "kafka-verifiable-share-consumer": f"{TOOLS}.VerifiableShareConsumer {SERVERS}",
    "trogdor": "org.apache.kafka.trogdor.agent.Agent",
}
LINES = "a\nb\nc\n"


class Run(ExitStack):
    """Its topic, its group and its transaction all have one name, which no other run uses."""

    def __init__(self, cluster: Fixture, java: list, name: str):
        # The suite installs this package only when it runs.
        import confluent_kafka.admin

        super().__init__()
        self.cluster, self.java, self.name, self.kafka = cluster, java, name, confluent_kafka
        self.settings = {"bootstrap.servers": cluster.servers, "client.id": "setup", "log_level": 0}
        self.admin = confluent_kafka.admin.AdminClient(self.settings)
        self.variables = {"it": name, "servers": cluster.servers}

    def fill(self, text: str) -> str:
        """Replaces each `{variable}`."""
        return re.sub(r"\{([a-z_]+)\}", lambda it: str(self.variables[it[1]]), text)

    def start(self, command: str) -> Process:
        """Starts a program. Its JVM maps the classes that the first run on this cluster has archived."""
        archive = self.cluster.home / "classes.jsa"
        if not archive.exists():
            self.start_jvm(f"-XX:ArchiveClassesAtExit={archive}", "kafka-topics --describe").child.wait(WAIT)
            # A JVM that cannot write an archive ignores the empty file.
            archive.touch()
        return self.start_jvm(f"-XX:SharedArchiveFile={archive}", command)

    def start_jvm(self, option: str, command: str) -> Process:
        program, _, arguments = command.partition(" ")
        words = shlex.split(self.fill(f"{PROGRAMS[program]} {arguments}"))
        return self.cluster.start([*self.java, "-Xlog:disable", "-XX:-UsePerfData", option, *words], LINES)

    def write(self, name: str, content: dict) -> None:
        is_json = name.endswith(".json")
        text = json.dumps(content) if is_json else "".join(f"{key}={it}\n" for key, it in content.items())
        (self.cluster.home / name).write_text(self.fill(text))

    def until(self, what: str, condition):
        """A client's error counts as false, because a new topic or coordinator may not be ready."""

        def attempt():
            with suppress(self.kafka.KafkaException):
                return condition()

        return until(what, attempt)

    def consumer(self, settings: dict | None = None):
        return self.kafka.Consumer(self.settings | {"group.id": self.name, "enable.auto.commit": False} | (settings or {}))

    def create_topic(self, name: str) -> None:
        new = self.kafka.admin.NewTopic(name, 1, 3, config={"retention.ms": "7200000"})
        self.admin.create_topics([new])[name].result(WAIT)
        self.until("a leader", lambda: [it for it in self.partitions(name) if it.leader > 0])

    def partitions(self, topic: str = "{it}") -> list:
        # A request that names the topic would create it.
        found = self.admin.list_topics(timeout=WAIT).topics.get(self.fill(topic))
        return list(found.partitions.values()) if found else []

    def values(self, topic: str = "{it}") -> list[str]:
        """The committed values in partition 0."""
        if not any(it.leader > 0 for it in self.partitions(topic)):
            return []
        return self.cluster.run(["kcat", "-b", self.cluster.servers, "-C", "-e", "-q", "-p", "0", "-t", self.fill(topic)])

    def committed(self) -> int | None:
        request = self.kafka.ConsumerGroupTopicPartitions(self.name)
        offsets = self.admin.list_consumer_group_offsets([request])[self.name].result(WAIT).topic_partitions
        return offsets[0].offset if offsets else None

    def retention(self) -> str:
        resource = self.kafka.admin.ConfigResource("topic", self.name)
        return self.admin.describe_configs([resource])[resource].result(WAIT)["retention.ms"].value


def topic(run: Run) -> None:
    run.create_topic(run.name)
    run.variables["replicas"] = ",".join(map(str, run.partitions()[0].replicas))


def records(run: Run) -> None:
    """A topic with a, b and c. b has the largest timestamp, and only a is older than `{time}`."""
    topic(run)
    middle = int(time.time()) - 60
    run.variables |= {"time": middle * 1000, "date": time.strftime("%Y-%m-%dT%H:%M:%S.000", time.gmtime(middle))}
    producer = run.kafka.Producer(run.settings | {"enable.idempotence": True})
    for value, seconds in zip("abc", (-1, 2, 1)):
        producer.produce(run.name, value, timestamp=(middle + seconds) * 1000)
    assert producer.flush(WAIT) == 0, "the records were not acknowledged"


def group(run: Run) -> None:
    """The records, and an empty group that has committed offset 2."""
    records(run)
    consumer = run.consumer()
    run.callback(consumer.close)
    offsets = [run.kafka.TopicPartition(run.name, 0, 2)]
    run.until("the offset commit", lambda: not consumer.commit(offsets=offsets, asynchronous=False)[0].error)


def classic_member(run: Run) -> None:
    join(run, "classic")


def heartbeat_member(run: Run) -> None:
    join(run, "consumer")


def join(run: Run, protocol: str) -> None:
    group(run)
    consumer = run.consumer({"group.protocol": protocol})
    run.callback(consumer.close)
    consumer.subscribe([run.name])
    until("the member's first record", lambda: (it := consumer.poll(0.1)) is not None and not it.error())


def streams_application(run: Run) -> None:
    group(run)
    run.create_topic(f"{run.name}-counts-changelog")


def transaction(run: Run) -> None:
    """The records, an open transaction at offset 3, and then d, which that transaction hides."""
    records(run)
    run.producer = run.kafka.Producer(run.settings | {"transactional.id": run.name, "transaction.timeout.ms": 900_000})
    run.producer.init_transactions(WAIT)
    run.producer.begin_transaction()
    for producer, value in (run.producer, "open"), (run.kafka.Producer(run.settings), "d"):
        producer.produce(run.name, value)
        assert producer.flush(WAIT) == 0, "the record was not acknowledged"

    # A later row waits for a healthy cluster, so a new producer aborts the transaction.
    run.callback(lambda: run.kafka.Producer(run.settings | {"transactional.id": run.name}).init_transactions(WAIT))


def plans(run: Run) -> None:
    """The records, and files that name their partition. The plan keeps its replicas."""
    records(run)
    partition = {"topic": run.name, "partition": 0}
    run.write("topics.json", {"version": 1, "topics": [{"topic": run.name}]})
    run.write("plan.json", {"version": 1, "partitions": [partition | {"replicas": run.partitions()[0].replicas}]})
    run.write("offsets.json", {"version": 1, "partitions": [partition | {"offset": 2}]})


def cluster_id(run: Run) -> None:
    run.variables["cluster"] = run.admin.list_topics(timeout=WAIT).cluster_id


def controller(run: Run) -> None:
    cluster_id(run)
    run.write("meta.properties", {"version": 1, "cluster.id": "{cluster}", "node.id": 9, "directory.id": "Q" * 22})
    listener = {"listeners": "CONTROLLER://127.0.0.1:9", "controller.listener.names": "CONTROLLER"}
    run.write("controller.properties", {"node.id": 9, "process.roles": "controller", "log.dirs": run.cluster.home} | listener)


def dead_node(run: Run) -> None:
    """A topic, while node 3 is down."""
    topic(run)
    run.cluster.kill(3)
    run.callback(run.cluster.wait_healthy)
    run.callback(run.cluster.start_node, 3)
    run.until("the loss of a replica", lambda: [it for it in run.partitions() if it.leader in (1, 2) and 3 not in it.isrs])


def standalone_worker(run: Run) -> None:
    worker(run, {"offset.storage.file.filename": "offsets"})


def distributed_worker(run: Run) -> None:
    worker(run, {"offset.storage.partitions": 1, "status.storage.partitions": 1})


def worker(run: Run, storage: dict) -> None:
    """A topic, and the files with which Kafka Connect writes a, b and c to it."""
    topic(run)
    (run.cluster.home / "lines.txt").write_text(LINES)
    run.variables["worker"] = foreign_tools.configure_worker(run.cluster, storage)
    run.write("source.properties", source(run))


def source(run: Run) -> dict:
    return {"name": run.name, "connector.class": "FileStreamSource", "file": "lines.txt", "topic": run.name}


def add_source(run: Run, program: Process) -> None:
    url = run.fill("http://{worker}/connectors/{it}/config")
    until("the connector", lambda: foreign_tools.http(program, url, source(run)))


def mirror(run: Run) -> None:
    """The cluster is both the source and the target."""
    records(run)
    settings = {"clusters": "a,b", "a->b.enabled": "true", "a->b.topics": run.name, "replication.factor": 3}
    settings |= {"emit.heartbeats.enabled": "false", "b.plugin.discovery": "service_load"}
    settings |= {"b.offset.storage.partitions": 1, "b.status.storage.partitions": 1}
    run.write("mirror.properties", settings | {f"{it}.bootstrap.servers": "{servers}" for it in "ab"})


def workload(run: Run) -> None:
    node = {"trogdor.agent.port": run.cluster.reserve_address().split(":")[1]}
    run.write("agent.json", {"platform": "org.apache.kafka.trogdor.basic.BasicPlatform", "nodes": {"one": node}})
    task = {
        "class": "org.apache.kafka.trogdor.workload.ProduceBenchSpec",
        "durationMs": WAIT * 1000,
        "producerNode": "one",
        "bootstrapServers": "{servers}",
        "targetMessagesPerSec": 100,
        "maxMessages": 3,
        "activeTopics": {run.name: {"numPartitions": 1, "replicationFactor": 3}},
    }
    run.write("task.json", task)
