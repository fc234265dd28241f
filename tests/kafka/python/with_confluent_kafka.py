"""The commands of ../clients.py, with confluent-kafka."""

import itertools
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

SERVERS = {"bootstrap.servers": os.environ["KAFKA_SERVERS"]}
if "KAFKA_USER" in os.environ:
    SERVERS |= {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": os.environ["KAFKA_CA"],
        "sasl.mechanism": os.environ.get("KAFKA_MECHANISM", "PLAIN"),
        "sasl.username": os.environ["KAFKA_USER"],
        "sasl.password": os.environ["KAFKA_PASSWORD"],
    }
if "KAFKA_JWT_FILE" in os.environ:
    SERVERS |= {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": os.environ["KAFKA_CA"],
        "sasl.mechanism": "OAUTHBEARER",
        "oauth_cb": lambda _: (Path(os.environ["KAFKA_JWT_FILE"]).read_text(), time.time() + 4),
    }
# With the consumer protocol, the server sets the timers.
if os.environ.get("KAFKA_PROTOCOL") == "consumer":
    PROTOCOL = {"group.protocol": "consumer"}
else:
    PROTOCOL = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500}


def now():
    return int(time.time() * 1000)


def send(settings, records):
    """Sends records with one producer, and raises the first delivery error."""
    producer = Producer({**SERVERS, **settings})
    reports = []
    for record in records:
        producer.produce(**record, on_delivery=lambda error, _: reports.append(error))
    producer.flush()
    assert len(reports) == len(records), reports
    for error in filter(None, reports):
        raise KafkaException(error)


def produce(prefix, *codecs):
    pairs = [line.rstrip("\n").split("\t") for line in sys.stdin]
    for codec in codecs:
        common = {"topic": f"{prefix}-{codec}", "headers": {"origin": "kafka"}}
        records = [{**common, "key": key, "value": value or None} for key, value in pairs]
        send({"enable.idempotence": True, "compression.type": codec}, records)


def count(topic, key, prefix="", pause="0.003"):
    def fail(error):
        missing = (KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION, KafkaError.UNKNOWN_TOPIC_OR_PART)
        # The deletion of a topic can also be reported as _DESTROY.
        if error.code() not in (*missing, KafkaError._DESTROY) or "KAFKA_TOPIC_RETURNS" not in os.environ:
            raise KafkaException(error)

    def report(error, record):
        if error:
            return fail(error)
        sys.stdout.write(f"{record.partition()} {record.value().decode().removeprefix(prefix)} {record.offset()} {now()}\n")

    # The tests kill a node every few seconds, which would raise the backoff to its default limit of
    # 10 s. The limit here is Java's default. A fatal error is raised by `produce` and `poll`.
    settings = {**SERVERS, "enable.idempotence": True, "reconnect.backoff.max.ms": 1000}
    if "KAFKA_TOPIC_RETURNS" in os.environ:
        settings["topic.metadata.refresh.interval.ms"] = 1000
    producer = Producer(settings)
    partitions = len(producer.list_topics(topic).topics[topic].partitions)
    for sent in itertools.count():
        if os.path.exists(f"{topic}.stop"):
            break
        number, partition = divmod(sent, partitions)
        try:
            producer.produce(topic, f"{prefix}{number}", key, partition, on_delivery=report)
            producer.poll(0)
        except KafkaException as exception:
            fail(exception.args[0])
        time.sleep(float(pause))
    assert producer.flush() == 0


def poll(consumer):
    """Returns the next record, or raises the next error."""
    record = consumer.poll()
    if record.error():
        raise KafkaException(record.error())
    return record


def consume(group, *topics):
    timers = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500, "auto.commit.interval.ms": 500}
    settings = {**SERVERS, **timers, "group.id": group, "auto.offset.reset": "earliest"}
    if "KAFKA_RACK" in os.environ:
        settings |= {"client.rack": os.environ["KAFKA_RACK"], "socket.timeout.ms": 5000}
    if "KAFKA_INSTANCE" in os.environ:
        settings |= {"group.instance.id": os.environ["KAFKA_INSTANCE"], "session.timeout.ms": 120_000}

    def assigned(_, partitions):
        sys.stderr.write(f"assigned {now()} {' '.join(str(it.partition) for it in partitions)}\n")

    commits_itself = "KAFKA_SYNC_COMMITS" in os.environ
    if partitions := int(os.environ.get("KAFKA_ASSIGN", 0)):
        consumer = Consumer({**settings, "auto.offset.reset": "latest"})
        consumer.assign([TopicPartition(topics[0], it, 0) for it in range(partitions)])
    else:
        consumer = Consumer({**settings, "enable.auto.commit": not commits_itself})
        consumer.subscribe([*topics], on_assign=assigned, on_revoke=lambda *_: sys.stderr.write(f"revoked {now()}\n"))
    while True:
        records = consumer.consume(1000, 0.1) if commits_itself else [consumer.poll()]
        for record in records:
            if record.error():
                raise KafkaException(record.error())
            value = "NULL" if record.value() is None else record.value().decode()
            headers = ",".join(f"{name}={text.decode()}" for name, text in record.headers() or [])
            place = (record.topic(), record.partition(), record.offset())
            print(*place, record.timestamp()[1], record.key().decode(), value, headers, sep="\t")
        if commits_itself and records:
            commit(consumer)


def commit(consumer):
    try:
        consumer.commit(asynchronous=False)
        sys.stderr.write(f"committed {now()}\n")
    except KafkaException as error:
        sys.stderr.write(f"failed {now()} {error}\n")


def member(group, topic, name):
    def report(kind, topic, partition, offset=-1):
        sys.stdout.write(f"{time.time_ns() // 1000} {name} {kind} {topic}/{partition} {offset}\n")

    def on_change(kind):
        return lambda _, partitions: [report(kind, it.topic, it.partition) for it in partitions]

    timers = {"auto.commit.interval.ms": 500, "reconnect.backoff.max.ms": 1000}
    settings = {**SERVERS, **timers, "group.id": group, "client.id": name, "auto.offset.reset": "earliest"}
    settings["group.protocol"] = os.environ.get("KAFKA_PROTOCOL", "classic")
    if "KAFKA_INSTANCE" in os.environ:
        settings["group.instance.id"] = os.environ["KAFKA_INSTANCE"]
    consumer = Consumer(settings)
    consumer.subscribe([topic], on_assign=on_change("assigned"), on_revoke=on_change("revoked"), on_lost=on_change("lost"))
    sys.stderr.write("subscribed\n")
    while not os.path.exists(f"{name}.stop"):
        if (record := consumer.poll(0.1)) is None:
            continue
        if record.error():
            raise KafkaException(record.error())
        report("read", record.topic(), record.partition(), record.offset())
    consumer.close()


def transactional(id, settings=None):
    producer = Producer({**SERVERS, "transactional.id": id, "reconnect.backoff.max.ms": 1000, **(settings or {})})
    producer.init_transactions()
    return producer


def begin(producer, topic, values):
    """Opens a transaction and writes the values. Returns `offset value` for each."""
    reports = []
    producer.begin_transaction()
    for value in values:
        producer.produce(topic, value, "key", on_delivery=lambda *report: reports.append(report))
    producer.flush()
    assert [error for error, _ in reports] == [None] * len(values), reports
    return [f"{record.offset()} {record.value().decode()}" for _, record in reports]


def copy(name, id):
    def discard(_, revoked):
        """The next owner reads the records that were polled before the revocation."""
        indexes = {it.partition for it in revoked}
        records[:] = [it for it in records if it.partition() not in indexes]

    producer = transactional(id)
    timers = {**PROTOCOL, "reconnect.backoff.max.ms": 1000}
    consumer = Consumer({**SERVERS, **timers, "group.id": name, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    records = []
    consumer.subscribe([f"{name}-in"], on_revoke=discard)
    while True:
        records.clear()
        while len(records) < 500 and (record := consumer.poll(0 if records else 0.1)) is not None:
            if record.error():
                raise KafkaException(record.error())
            records.append(record)
        if not records:
            continue
        member = consumer.consumer_group_metadata()
        offsets = {it.partition(): TopicPartition(it.topic(), it.partition(), it.offset() + 1) for it in records}
        try:
            producer.begin_transaction()
            for it in records:
                producer.produce(f"{name}-out", b"copy of " + it.value(), str(it.partition()), it.partition())
            producer.flush()
            if os.path.exists("hold"):
                print("holding")
                while os.path.exists("hold"):
                    time.sleep(0.02)
            producer.send_offsets_to_transaction(list(offsets.values()), member)
            producer.commit_transaction()
            print("committed")
        except KafkaException as exception:
            if not exception.args[0].txn_requires_abort():
                raise
            print(exception, file=sys.stderr)
            producer.abort_transaction()
            print("aborted")
            firsts = {it.partition(): it.offset() for it in reversed(records)}
            for partition, offset in firsts.items():
                consumer.seek(TopicPartition(f"{name}-in", partition, offset))


def abort(topic):
    def write(id, transactions):
        producer, committed = transactional(f"{topic}-{id}"), []
        for commits, values in transactions:
            lines = begin(producer, topic, values)
            producer.commit_transaction() if commits else producer.abort_transaction()
            committed += lines if commits else []
        return committed

    # Concurrent producers interleave their transactions. Each aborts 54 of its 60.
    with ThreadPoolExecutor(20) as pool:
        parts = list(pool.map(lambda id: write(id, [(n % 10 == 9, [f"value-{id}-{n}"]) for n in range(60)]), range(20)))
    # The large transaction exceeds the 16 MiB that Quipu returns in one fetch.
    parts.append(write("large", [(False, ["x" * 100_000] * 200), (True, ["last"]), (False, ["trailing"])]))
    print(*itertools.chain(*parts), sep="\n")


def transactions(topic):
    def visible(isolation="read_committed"):
        # Each fetch returns one large record, so many fetches in a row have only aborted records.
        sizes = {"message.max.bytes": 1000, "fetch.max.bytes": 1000, "receive.message.max.bytes": 1 << 20}
        settings = {"isolation.level": isolation, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        reader, lines = Consumer({**SERVERS, **sizes, **settings, "group.id": "none"}), []
        reader.assign([TopicPartition(topic, 0, 0)])
        while not (record := reader.poll()).error():
            lines.append(f"{record.offset()} {record.value().decode()}")
        assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
        reader.close()
        return lines

    def stage(producer, offset):
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], member.consumer_group_metadata())

    def position():
        return member.committed([TopicPartition(topic, 0)])[0].offset

    def wait_until_visible(expected):
        """A commit may return before its marker is written."""
        while (lines := visible()) != expected:
            assert lines == expected[: len(lines)], f"expected {expected}, but got {lines!r:.500}"

    member = Consumer({**SERVERS, "group.id": topic})
    first = transactional(topic, {"batch.num.messages": 1})
    committed = begin(first, topic, ["a", "b"])
    stage(first, 1)
    assert visible() == [] and visible("read_uncommitted") == committed
    first.commit_transaction()
    wait_until_visible(committed)
    assert position() == 1

    begin(first, topic, ["x" * 2000] * 20)
    stage(first, 2)
    first.abort_transaction()
    assert position() == 1

    begin(first, topic, ["fenced"])
    stage(first, 3)
    second = transactional(topic)
    expect(KafkaError._FENCED, first.commit_transaction)
    committed += begin(second, topic, ["c"])
    second.commit_transaction()
    wait_until_visible(committed)
    assert position() == 1


def expect(code, call, text=""):
    """Checks that the call raises a KafkaException with this code, and with `text` in its message."""
    try:
        call()
    except KafkaException as exception:
        error = exception.args[0]
        assert error.code() == code and text in error.str(), f"expected {KafkaError(code)}, but got {error}"
    else:
        raise AssertionError(f"expected {KafkaError(code)}, but the call succeeded")


def wait(futures):
    return [future.result() for future in futures.values()]


def publish(topic, **record):
    return lambda: send({}, [{"topic": topic, "value": "paid", **record}])


def read(settings, start):
    consumer = Consumer({**SERVERS, "group.id": "errors", **settings})
    try:
        start(consumer)
        poll(consumer)
    finally:
        consumer.close()


def errors():
    admin = AdminClient(SERVERS)

    def create(*arguments, **options):
        return lambda: wait(admin.create_topics([NewTopic(*arguments, **options)]))

    expect(KafkaError.TOPIC_ALREADY_EXISTS, create("small", 1))
    expect(KafkaError.TOPIC_EXCEPTION, create("a/b", 1))
    expect(KafkaError.INVALID_REPLICATION_FACTOR, create("new", 1, 4))
    expect(KafkaError.INVALID_CONFIG, create("new", 1, config={"retention.mss": "1"}), "retention.ms")
    expect(KafkaError.UNKNOWN_TOPIC_OR_PART, lambda: wait(admin.delete_topics(["missing"])))
    missing = ConfigResource("topic", "missing")
    expect(KafkaError.UNKNOWN_TOPIC_OR_PART, lambda: wait(admin.describe_configs([missing])))

    expect(KafkaError.MSG_SIZE_TOO_LARGE, publish("small", value=bytes(100_000)))
    expect(KafkaError.INVALID_RECORD, publish("compacted"))
    expect(KafkaError.INVALID_TIMESTAMP, publish("small", timestamp=int(time.time() + 7200) * 1000))
    expect(KafkaError.TOPIC_EXCEPTION, publish("a/b"))
    expect(KafkaError._UNKNOWN_PARTITION, publish("small", partition=7))
    expect(KafkaError.INVALID_TRANSACTION_TIMEOUT, lambda: transactional("payments", {"transaction.timeout.ms": 3_600_001}))

    expect(KafkaError.UNKNOWN_TOPIC_OR_PART, lambda: read({}, lambda it: it.subscribe(["missing"])))
    short = {"session.timeout.ms": 100, "heartbeat.interval.ms": 30}
    expect(KafkaError.INVALID_SESSION_TIMEOUT, lambda: read(short, lambda it: it.subscribe(["small"])))
    beyond = [TopicPartition("small", 0, 99)]
    strict = {"auto.offset.reset": "error"}
    expect(KafkaError._AUTO_OFFSET_RESET, lambda: read(strict, lambda it: it.assign(beyond)), "out of range")
    long = [TopicPartition("small", 0, 0, "x" * 5000)]
    expect(
        KafkaError.OFFSET_METADATA_TOO_LARGE, lambda: read({}, lambda it: it.commit(offsets=long, asynchronous=False))
    )


def denied():
    reported = []
    wrong = Producer({**SERVERS, "sasl.password": "wrong", "error_cb": reported.append})
    while KafkaError._AUTHENTICATION not in [error.code() for error in reported]:
        wrong.poll(0.1)
    del wrong

    topic = KafkaError.TOPIC_AUTHORIZATION_FAILED
    admin = AdminClient(SERVERS)
    expect(topic, lambda: wait(admin.create_topics([NewTopic("new", 1)])))
    expect(topic, lambda: wait(admin.delete_topics(["readable"])))
    for name in ("hidden", "readable"):
        expect(topic, publish(name))
    for name in ("hidden", "writable"):
        expect(topic, lambda: read({"auto.offset.reset": "earliest"}, lambda it: it.subscribe([name])))
    group = KafkaError.GROUP_AUTHORIZATION_FAILED
    expect(group, lambda: read({"group.id": "other"}, lambda it: it.subscribe(["readable"])))
    expect(KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, lambda: transactional("other"))


if __name__ == "__main__":
    commands = (produce, consume, member, count, copy, abort, transactions, errors, denied)
    {it.__name__: it for it in commands}[sys.argv[1]](*sys.argv[2:])
