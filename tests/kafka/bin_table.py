"""Each action of the programs in Kafka's bin/, and its outcome. `{it}` is the name of the row's topic and group."""

from typing import Callable, NamedTuple

import bin_run as given


class Expected(NamedTuple):
    """A pattern in the output, whose spaces are collapsed. Without a status, the program keeps running."""

    pattern: str
    status: int | None
    is_error: bool = False


def prints(pattern: str) -> Expected:
    return Expected(pattern, 0)


def runs(pattern: str = "") -> Expected:
    return Expected(pattern, None)


def fails(pattern: str) -> Expected:
    return Expected(pattern, 1, is_error=True)


def lacks(api: str) -> Expected:
    return fails(f"does not support {api}")


def complains(pattern: str) -> Expected:
    """For a program that exits with 0 after any error of a broker."""
    return Expected(pattern, 0, is_error=True)


class Row(NamedTuple):
    command: str
    given: Callable | None
    expected: Expected
    # The outcome with Quipu, if it differs.
    quipu: Expected | None = None
    # Must become true, unless the outcome is an error.
    effect: Callable | None = None
    # Commands that create what only Apache Kafka has.
    on_apache: tuple[str, ...] = ()
    while_running: Callable | None = None


def holds(values: str, topic: str = "{it}") -> Callable:
    return lambda run: run.values(topic) == list(values)


def counts(records: int) -> Callable:
    return lambda run: len(run.values()) == records


def commits(offset: int | None) -> Callable:
    return lambda run: run.committed() == offset


def has_partitions(count: int) -> Callable:
    return lambda run: len(run.partitions()) == count


NOTHING = prints(r"\A\Z")
ABC = prints(r"^a\nb\nc\Z")

DESCRIBE = "kafka-topics --describe --topic {it}"
PARTITION = "Topic: {it} Partition: 0 Leader: [123] Replicas: {replicas} Isr: "
TOPIC = r"PartitionCount: 1 ReplicationFactor: 3 Configs: \S*retention.ms=7200000\S*"
OFFSETS = "kafka-get-offsets --topic {it} --time"
TOPICS = [
    Row("kafka-topics --create --topic {it} --partitions 2", None, prints("Created topic {it}"), effect=has_partitions(2)),
    Row("kafka-topics --create --topic {it}", given.topic, fails("exists")),
    Row("kafka-topics --list", given.topic, prints("^{it}$")),
    Row(DESCRIBE, given.topic, prints(rf"{TOPIC}\n{PARTITION}\d,\d,\d ")),
    Row(f"{DESCRIBE} --topics-with-overrides", given.topic, prints(TOPIC)),
    Row(f"{DESCRIBE} --unavailable-partitions --under-min-isr-partitions", given.topic, NOTHING),
    Row("kafka-topics --alter --topic {it} --partitions 3", given.topic, NOTHING, effect=has_partitions(3)),
    Row("kafka-topics --delete --topic {it}", given.topic, NOTHING, effect=has_partitions(0)),
    *(
        Row(f"{OFFSETS} {time}", given.records, prints(rf"\A{{it}}:0:{offset}\Z"))
        for time, offset in {"earliest": 0, "latest": 3, "max-timestamp": 1, "earliest-local": 0, "{time}": 1}.items()
    ),
    Row(f"{OFFSETS} 9999999999999", given.records, NOTHING),
    Row(f"{OFFSETS} latest-tiered", given.records, NOTHING),
    Row(f"{OFFSETS} earliest-pending-upload", given.records, NOTHING),
    Row("kafka-delete-records --offset-json-file offsets.json", given.plans, prints("low_watermark: 2$"), effect=holds("c")),
    Row("kafka-log-dirs --describe --topic-list {it}", given.records, prints('("partition":"{it}-0","size":[1-9].*){3}')),
    Row(
        "kafka-replica-verification --topics-include {it} --time=-2 --report-interval-ms 100",
        given.records,
        runs("max lag is 0 for partition {it}-0 at offset 3 "),
    ),
]

CONSUMER = "kafka-console-consumer --topic {it} --max-messages 3"
MEMBER = CONSUMER + " --group {it} --from-beginning --command-property group.protocol="
VERIFIABLE = "kafka-verifiable-consumer --topic {it} --group-id {it} --max-messages 3 --group-protocol "
PERFORMANCE = "kafka-producer-perf-test --topic {it} --num-records 20 --record-size 10 --throughput 1000"
PROTOCOLS = ("classic", "consumer")
CLIENTS = [
    Row("kafka-console-producer --topic {it}", given.topic, prints(r"\A>*\Z"), effect=holds("abc")),
    Row(f"{CONSUMER} --partition 0 --offset earliest", given.records, ABC),
    *(Row(MEMBER + it, given.records, ABC, effect=commits(3)) for it in PROTOCOLS),
    *(Row(VERIFIABLE + it, given.records, prints('"maxOffset":2'), effect=commits(3)) for it in PROTOCOLS),
    Row("kafka-verifiable-producer --topic {it} --max-messages 3", given.topic, prints('"acked":3'), effect=holds("012")),
    Row(PERFORMANCE, given.topic, prints("^20 records sent"), effect=counts(20)),
    Row(PERFORMANCE + " --transactional-id {it}", given.topic, prints("^20 records sent"), effect=counts(20)),
    Row("kafka-consumer-perf-test --topic {it} --num-records 3", given.records, prints("^([^,]+, ){4}3, ")),
    Row(
        "kafka-e2e-latency --topic {it} --num-records 3 --producer-acks all --record-size 10",
        given.topic,
        prints(r"Avg latency: \d"),
        effect=counts(3),
    ),
    Row("trogdor -c agent.json -n one --exec task.json", given.workload, prints("Task succeeded"), effect=counts(3)),
    Row("connect-standalone worker.properties source.properties", given.standalone_worker, runs(), effect=holds("abc")),
    Row(
        "connect-distributed worker.properties",
        given.distributed_worker,
        runs(),
        effect=holds("abc"),
        while_running=given.add_source,
    ),
    Row("connect-mirror-maker mirror.properties", given.mirror, runs(), effect=holds("abc", "a.{it}")),
]

GROUP = "kafka-consumer-groups --group {it}"
RESET = GROUP + " --reset-offsets --all-topics --execute"
RESETS = {"--to-earliest": 0, "--to-latest": 3, "--to-datetime {date}": 1, "--by-duration PT1H": 0, "--shift-by=-1": 1}
APPLICATION = "kafka-streams-application-reset --application-id {it} --input-topics {it}"


def active_group(member: Callable, kind: str) -> list[Row]:
    return [
        Row("kafka-groups --list", member, prints(f"^{{it}} {kind} consumer$")),
        Row(f"kafka-consumer-groups --list --state stable --type {kind}", member, prints(f"^{{it}} {kind} Stable$")),
        Row(f"{GROUP} --describe", member, prints(r"^{it} {it} 0 2 3 1 \S+ /?127.0.0.1 setup$")),
        Row(f"{GROUP} --describe --members --verbose", member, prints(r"^{it} \S+ /?127.0.0.1 setup 1 \S+ {it}:0 ")),
        Row(f"{GROUP} --describe --state", member, prints(r"^{it} 127.0.0.1:\d+ \([123]\) \w+ Stable 1$")),
        Row(f"{GROUP} --delete", member, complains("GroupNotEmptyException")),
    ]


GROUPS = [
    *active_group(given.classic_member, "Classic"),
    *active_group(given.heartbeat_member, "Consumer"),
    Row("kafka-consumer-groups --list", given.group, prints("^{it}$")),
    Row("kafka-consumer-groups --describe --all-groups", given.group, prints("^{it} {it} 0 2 3 1 - - -$")),
    Row(f"{GROUP} --describe", None, complains("Error: .*{it}.* (not found|does not exist)")),
    *(Row(f"{RESET} {to}", given.group, prints(f"^{{it}} {{it}} 0 {at}$"), effect=commits(at)) for to, at in RESETS.items()),
    Row(GROUP + " --delete-offsets --topic {it}", given.group, prints("^{it} 0 Successful"), effect=commits(None)),
    Row(f"{GROUP} --delete", given.group, prints("was successful"), effect=commits(None)),
    Row(
        APPLICATION,
        given.streams_application,
        prints("Topic: {it} Partition: 0 Offset: 0"),
        effect=lambda run: run.committed() == 0 and not run.partitions("{it}-counts-changelog"),
    ),
    Row(APPLICATION, given.classic_member, fails("is still active")),
    Row(f"{APPLICATION} --force", given.classic_member, prints("Force deleting"), effect=commits(0)),
]

SHARE_FROM_START = "kafka-configs --alter --group {it} --add-config share.auto.offset.reset=earliest"
# After a fatal error, the client can sleep until the timeout of its poll.
SHARE_CONSUMER = "kafka-console-share-consumer --topic {it} --group {it} --max-messages 3 --timeout-ms 30000"
NO_SHARING = "does not support the share group protocol"
STREAMS = "kafka-streams-groups --group {it}"


def share_consumer(command: str, apache: Expected, quipu: Expected) -> Row:
    return Row(command, given.records, apache, quipu, on_apache=(SHARE_FROM_START,))


def share_group(action: str, apache: str, quipu: Expected) -> Row:
    return Row(f"kafka-share-groups {action}", given.records, prints(apache), quipu, on_apache=(SHARE_FROM_START, SHARE_CONSUMER))


OTHER_GROUPS = [
    share_consumer(SHARE_CONSUMER, ABC, complains(NO_SHARING)),
    share_consumer(
        "kafka-verifiable-share-consumer --topic {it} --group-id {it} --max-messages 3",
        prints('"name":"offsets_acknowledged"'),
        complains(NO_SHARING),
    ),
    share_consumer(
        "kafka-share-consumer-perf-test --topic {it} --group {it} --num-records 3", prints(r", 3, \d+$"), fails(NO_SHARING)
    ),
    share_group("--list", "^{it}$", NOTHING),
    share_group("--describe --group {it}", "^{it} {it} 0 ", complains("does not support SHARE_GROUP_DESCRIBE")),
    share_group("--reset-offsets --group {it} --topic {it} --to-earliest --execute", "^{it} {it} 0 0$", lacks("SHARE_GROUP")),
    share_group("--delete-offsets --group {it} --topic {it}", "^{it} Successful", complains("does not support DELETE_SHARE")),
    share_group("--delete --group {it}", "was successful", complains("is not a share group")),
    # The group is a classic one, as that of Kafka Streams is by default.
    Row("kafka-streams-groups --list", given.group, NOTHING),
    Row(f"{STREAMS} --describe", given.group, fails("GroupIdNotFoundException"), lacks("STREAMS_GROUP_DESCRIBE")),
    Row(
        f"{STREAMS} --reset-offsets --all-input-topics --to-earliest --execute",
        given.group,
        fails("GroupIdNotFoundException"),
        lacks("STREAMS_GROUP_DESCRIBE"),
    ),
    Row(STREAMS + " --delete-offsets --input-topic {it}", given.group, prints("^{it} 0 Successful"), effect=commits(None)),
    Row(f"{STREAMS} --delete", given.group, complains("is not a streams group")),
]

AT = "--topic {it} --partition 0"
ONGOING = prints(r"^{it} [123] \d+ Ongoing$")
TRANSACTIONS = [
    Row("kafka-transactions list --duration-filter 1", given.transaction, ONGOING),
    Row("kafka-transactions list --transactional-id-pattern {it}", given.transaction, ONGOING, fails("pattern filter")),
    Row("kafka-transactions describe --transactional-id {it}", given.transaction, prints(r" Ongoing 900000 \d+ \d+ {it}-0$")),
    Row("kafka-transactions describe --transactional-id {it}", None, fails("Failed to describe transaction state")),
    Row(f"kafka-transactions describe-producers {AT}", given.transaction, prints(r"^(\S+ ){5}3$")),
    Row(f"kafka-transactions find-hanging {AT} --max-transaction-timeout 0", given.transaction, prints(r"Duration\(min\)\Z")),
    Row(f"kafka-transactions abort {AT} --start-offset 3", given.transaction, NOTHING, lacks("WRITE_TXN"), holds("abcd")),
    Row("kafka-transactions forceTerminateTransaction --transactionalId {it}", given.transaction, NOTHING, effect=holds("abcd")),
]

UPDATED = prints("Completed updating config")
ALTER = "kafka-configs --alter --topic {it}"
NO_QUOTAS = lacks("DESCRIBE_CLIENT_QUOTAS")
NO_RESOURCES = lacks("LIST_CONFIG_RESOURCES")
ACL = "--allow-principal User:ana --operation Read --topic {it}"
ADD_ACL = f"kafka-acls --add {ACL}"
ADD_METRICS = "kafka-client-metrics --alter --name {it} --interval 60000"
# Apache Kafka issues delegation tokens only after a login.
NO_LOGIN = fails("Delegation Token (requests are not allowed|feature is not enabled)")


def foreign_setting(entity: str, setting: str, on_alter: Expected, on_describe: Expected) -> list[Row]:
    alter = f"kafka-configs --alter {entity} --add-config {setting}"
    shown = prints(setting.partition("[")[0])
    return [
        Row(alter, None, UPDATED, on_alter),
        Row(f"kafka-configs --describe {entity}", None, shown, on_describe, on_apache=(alter,)),
    ]


SETTINGS = [
    Row("kafka-configs --describe --topic {it}", given.topic, prints(r"are:\nretention.ms=7200000 .*\Z")),
    Row("kafka-configs --describe --topic {it} --all", given.topic, prints("^cleanup.policy=delete ")),
    Row(f"{ALTER} --add-config retention.ms=3600000", given.topic, UPDATED, effect=lambda run: run.retention() == "3600000"),
    Row(f"{ALTER} --delete-config retention.ms", given.topic, UPDATED, effect=lambda run: run.retention() != "7200000"),
    Row("kafka-configs --describe --broker 2 --all", None, prints("^node.id=2 ")),
    Row("kafka-configs --describe --broker-defaults", None, prints("^Default configs for brokers")),
    Row("kafka-configs --alter --broker 2 --add-config log.cleaner.backoff.ms=9000", None, UPDATED, fails("quipu policy")),
    Row("kafka-configs --describe --broker-logger 2", None, prints("^root="), fails("quipu node log-level")),
    Row("kafka-configs --alter --broker-logger 2 --add-config root=ERROR", None, UPDATED, fails("quipu node log-level")),
    *foreign_setting("--user {it}", "producer_byte_rate=1024", NO_QUOTAS, NO_QUOTAS),
    *foreign_setting("--client {it}", "consumer_byte_rate=1024", NO_QUOTAS, NO_QUOTAS),
    *foreign_setting("--ip 192.0.2.1", "connection_creation_rate=10", NO_QUOTAS, NO_QUOTAS),
    *foreign_setting("--user {it}-scram", "SCRAM-SHA-256=[password=secret]", lacks("ALTER_USER_SCRAM"), NO_QUOTAS),
    *foreign_setting("--group {it}", "consumer.session.timeout.ms=50000", fails("quipu group"), fails("quipu group")),
    *foreign_setting("--client-metrics {it}", "interval.ms=60000", fails("quipu top"), NO_RESOURCES),
    Row(ADD_METRICS, None, prints("Altered client metrics"), fails("quipu top")),
    Row("kafka-client-metrics --list", None, prints("^{it}$"), NO_RESOURCES, on_apache=(ADD_METRICS,)),
    Row("kafka-client-metrics --describe --name {it}", None, prints("interval.ms=60000"), NO_RESOURCES, on_apache=(ADD_METRICS,)),
    Row("kafka-client-metrics --delete --name {it}", None, prints("Deleted"), fails("quipu top"), on_apache=(ADD_METRICS,)),
    Row(ADD_ACL, None, prints("Adding ACLs"), fails("quipu role")),
    Row("kafka-acls --list --topic {it}", None, prints("User:ana.*READ"), fails("quipu role"), on_apache=(ADD_ACL,)),
    Row(f"kafka-acls --remove --force {ACL}", None, NOTHING, lacks("DELETE_ACLS"), on_apache=(ADD_ACL,)),
    Row("kafka-delegation-tokens --create --max-life-time-period 1000", None, NO_LOGIN, lacks("CREATE_DELEGATION")),
    Row("kafka-delegation-tokens --renew --hmac QQQQ --renew-time-period 1000", None, NO_LOGIN, lacks("RENEW_DELEGATION")),
    Row("kafka-delegation-tokens --expire --hmac QQQQ --expiry-time-period 1000", None, NO_LOGIN, lacks("EXPIRE_DELEGATION")),
    Row("kafka-delegation-tokens --describe", None, NO_LOGIN, lacks("DESCRIBE_DELEGATION")),
]

PLAN = "kafka-reassign-partitions --reassignment-json-file plan.json"
COMPLETED = prints("Reassignment of partition {it}-0 is completed")
ELECTION = "kafka-leader-election --election-type"
QUORUM = "kafka-metadata-quorum"
# The control's quorum is static.
STATIC = fails("UnsupportedVersionException")
NO_UPDATES = lacks("UPDATE_FEATURES")
CLUSTER = [
    Row("kafka-broker-api-versions", None, prints(r"(?s)(\(id: [123] [^\n]* -> \(\nProduce\(0\): 0 to .*){3}")),
    Row("kafka-cluster cluster-id -b {servers}", given.cluster_id, prints("^Cluster ID: {cluster}$")),
    Row("kafka-cluster cluster-id --bootstrap-controller {servers}", None, fails("MismatchedEndpointTypeException")),
    Row("kafka-cluster list-endpoints -b {servers}", None, prints(r"(\n[123] 127.0.0.1 \d+ null unfenced broker){3}")),
    Row("kafka-cluster unregister -b {servers} --id 9", None, fails("BrokerIdNotRegistered"), fails("quipu node decommission 9")),
    Row("kafka-features describe", None, prints(r"metadata.version .* FinalizedVersionLevel: \d\.\d-IV")),
    Row("kafka-features upgrade --feature group.version=1 --dry-run", None, prints("can be upgraded"), NO_UPDATES),
    Row("kafka-features downgrade --feature group.version=0 --dry-run", None, prints("can be downgraded"), NO_UPDATES),
    Row("kafka-features disable --feature group.version --dry-run", None, prints("can be disabled"), NO_UPDATES),
    Row(f"{QUORUM} describe --status", None, prints("^LeaderId: [123]$"), lacks("DESCRIBE_QUORUM")),
    Row(f"{QUORUM} describe --replication", None, prints("^[123] .* Leader$"), lacks("DESCRIBE_QUORUM")),
    Row(f"{QUORUM} --command-config controller.properties add-controller", given.controller, STATIC, lacks("ADD_RAFT_VOTER")),
    Row(f"{QUORUM} remove-controller -i 9 -d {'Q' * 22}", None, STATIC, lacks("REMOVE_RAFT_VOTER")),
    Row(f"{ELECTION} preferred {AT}", given.records, prints("^(Valid replica|Successfully) .* {it}-0$")),
    Row(f"{ELECTION} unclean {AT}", given.records, prints("^Valid replica already elected for partitions {it}-0$")),
    Row(f"{ELECTION} preferred --all-topic-partitions", given.records, prints(r"\A(Successfully .*)?\Z")),
    Row("kafka-reassign-partitions --list", None, prints("No partition reassignments found")),
    Row(
        "kafka-reassign-partitions --generate --topics-to-move-json-file topics.json --broker-list 1,2,3",
        given.plans,
        prints(r'Current .*\n.*"replicas":\[{replicas}\].*\nProposed'),
    ),
    Row(f"{PLAN} --execute", given.plans, prints("Successfully started"), lacks("ALTER_PARTITION_REASSIGNMENTS")),
    Row(f"{PLAN} --verify", given.plans, COMPLETED, fails("broker settings cannot be changed")),
    Row(f"{PLAN} --verify --preserve-throttles", given.plans, COMPLETED),
    Row(f"{PLAN} --cancel --preserve-throttles", given.plans, prints("None of the specified partition reassignments")),
    # These rows are last, because leaders still move after them.
    Row("kafka-cluster list-endpoints -b {servers} --include-fenced-brokers", given.dead_node, prints("^3 .* fenced broker$")),
    Row(f"{DESCRIBE} --under-replicated-partitions", given.dead_node, prints(f"{PARTITION}[12],[12] ")),
]

ROWS = [*TOPICS, *CLIENTS, *GROUPS, *OTHER_GROUPS, *TRANSACTIONS, *SETTINGS, *CLUSTER]
