"""The tests that are the same for every client. clients.py describes the commands that they use."""

import json
import time
from datetime import datetime

from clients import CODECS, Kcat, Program
from node import Fixture, Process, assert_equal, until

Client = Program | Kcat

# Keys and values. The values compress well, because producers skip compression that saves nothing.
RECORDS = [(f"permit-{n}", f"Gebühr {n} " + "paid " * 200 + "€") for n in range(20)] + [("permit-0", None)]


def publish(node: Fixture, topic: str, records: list[tuple], *options: str) -> None:
    lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in records)
    node.quipu("pub", topic, "--key-field=key", "--value-field=value", *options, stdin=lines)


def milliseconds(event: dict) -> int:
    return round(datetime.fromisoformat(event["timestamp"].replace("Z", "+00:00")).timestamp() * 1000)


def assert_compressed(node: Fixture, topic: str, codec: str) -> None:
    batches = node.batches(topic)
    # A batch that has only the tombstone is too small to compress.
    assert_equal({CODECS[it.codec] for it in batches if it.codec or it.size > 200}, {codec})


def quipu_reads_what_the_client_wrote(node: Fixture, client: Client) -> None:
    """A producer writes to missing topics, and its batches are stored compressed."""
    began = int(time.time() * 1000)
    client.produce(node, "out", "".join(f"{key}\t{value or ''}\n" for key, value in RECORDS))
    for codec in client.codecs:
        topic = f"out-{codec}"
        events = node.events(topic)
        assert_equal([(it["key"], it["value"]) for it in events], RECORDS)
        for event in events:
            assert_equal(event["headers"], [["origin", "kafka"]])
            assert began <= milliseconds(event) <= time.time() * 1000, event["timestamp"]
        assert_compressed(node, topic, codec)
        assert_equal({it.producer_id >= 0 for it in node.batches(topic)}, {client.is_idempotent})


def the_client_reads_what_quipu_wrote(node: Fixture, client: Client) -> None:
    """The client gets the same offsets, timestamps, keys, values and headers as `quipu sub`."""
    topics = [f"in-{codec}" for codec in client.codecs]
    expected = set()
    for topic, codec in zip(topics, client.codecs):
        publish(node, topic, RECORDS, "--create", f"--compression={codec}", "--header=origin=quipu")
        assert_compressed(node, topic, codec)
        for offset, (event, (key, value)) in enumerate(zip(node.events(topic), RECORDS, strict=True)):
            headers = ",".join(f"{name}={text}" for name, text in event["headers"])
            assert "origin=quipu" in headers, headers
            expected.add(f"{topic}\t0\t{offset}\t{milliseconds(event)}\t{key}\t{value or 'NULL'}\t{headers}")
    consumer = client.consume(node, "reader", topics)
    until("all records", lambda: len(set(consumer.lines())) >= len(expected))
    assert_equal(set(consumer.lines()) ^ expected, set())
    until("the offset commits", lambda: node.committed("reader") == len(expected))


def the_client_and_quipu_read_what_the_leader_compressed(node: Fixture, client: Program) -> None:
    """Each record is large enough to be compressed, however the client batches. The last has two LZ4 blocks."""
    records = [(f"permit-{n}", "Gebühr " * n + "€") for n in (600, 700, 800, 10_000)]
    topics, expected = [], set()
    for codec in ("lz4", "zstd"):
        topics.append(topic := f"leader-{codec}-none")
        node.quipu("topic", "create", topic, f"--config=compression={codec}")
        node.run(client.command("produce", f"leader-{codec}", "none"), "".join(f"{k}\t{v}\n" for k, v in records))
        events = node.events(topic)
        assert_equal([(it["key"], it["value"]) for it in events], records)
        assert_compressed(node, topic, codec)
        for offset, it in enumerate(events):
            expected.add(f"{topic}\t0\t{offset}\t{milliseconds(it)}\t{it['key']}\t{it['value']}\torigin=kafka")
    consumer = client.consume(node, "leader", topics)
    until("all records", lambda: len(set(consumer.lines())) >= len(expected))
    assert_equal(set(consumer.lines()) ^ expected, set())


def a_compacted_topic_has_only_the_newest_record_of_each_key(node: Fixture, client: Client) -> None:
    """The first batch loses all its records, and the second some of them."""
    settings = ["cleanup-policy=compact", "compaction-lag-max=1s"]
    node.quipu("topic", "create", "newest", *(f"--config={it}" for it in settings))
    for keys in ("ab", "abcbd"):
        publish(node, "newest", [(key, "paid " * 200) for key in keys], "--compression=gzip")
    until("the compaction", lambda: len(node.events("newest")) == 4)
    consumer = client.consume(node, "newest", ["newest"])
    until("the offset commit", lambda: node.committed("newest") == 7)
    until("all records", lambda: len(consumer.lines()) >= 4)
    fields = [line.split("\t") for line in consumer.lines()]
    assert_equal([(it[2], it[4]) for it in fields], [("2", "a"), ("4", "c"), ("5", "b"), ("6", "d")])


def a_member_takes_over_from_a_killed_member(node: Fixture, client: Client) -> None:
    """Two members share a topic. After SIGKILL, the other continues at the committed offsets."""

    def keys(member: Process) -> list[str]:
        return [line.split("\t")[4] for line in member.lines()]

    before, after = ([f"{name}-{n}" for n in range(40)] for name in ("before", "after"))
    node.quipu("topic", "create", "shared", "--partitions=4")
    victim, survivor = (client.consume(node, "pair", ["shared"]) for _ in range(2))
    until("two members with partitions", lambda: len({it["owner"] for it in node.positions("pair")} - {None}) == 2)

    publish(node, "shared", [(key, "paid") for key in before])
    until("the first records", lambda: set(keys(victim) + keys(survivor)) == set(before))
    until("their offset commits", lambda: node.committed("pair") == len(before))
    assert keys(victim) and keys(survivor), "one member read all records"
    assert_equal(sorted(keys(victim) + keys(survivor)), sorted(before))

    count = len(keys(survivor))
    victim.kill()
    publish(node, "shared", [(key, "paid") for key in after])
    until("the later records", lambda: set(keys(survivor)) >= set(after))
    assert_equal(sorted(keys(survivor)[count:]), sorted(after))
    until("their offset commits", lambda: node.committed("pair") == len(before + after))


def rebalances(member: Process) -> list[list[str]]:
    """The fields of the lines `revoked TIME` and `assigned TIME PARTITION…` that a member has printed."""
    lines = member.read("err").split("\n")[:-1]
    return [line.split() for line in lines if line.startswith(("revoked ", "assigned "))]


def assignment(member: Process) -> list[str]:
    """The partitions that a member owns now."""
    member.assert_running()
    return sorted(partition for latest in rebalances(member)[-1:] for partition in latest[2:])


def a_static_member_restarts_without_a_rebalance(node: Fixture, client: Program) -> None:
    """Both members restart in turn, so the test also covers the leader of the group."""

    def start(instance: str) -> Process:
        return client.consume(node, "static", ["static"], KAFKA_INSTANCE=instance)

    node.quipu("topic", "create", "static", "--partitions=4")
    members = {instance: start(instance) for instance in "ab"}
    until("two members with partitions", lambda: all(len(assignment(it)) == 2 for it in members.values()))
    for turn, (instance, other) in enumerate(["ab", "ba"], 1):
        owned, seen = assignment(members[instance]), rebalances(members[other])
        members[instance].kill()
        publish(node, "static", [(f"permit-{n}", "paid") for n in range(40)])
        members[instance] = start(instance)
        assert_equal(until("the assignment", lambda: assignment(members[instance])), owned)
        until("the offset commits", lambda: node.committed("static") == 40 * turn)
        assert members[instance].lines(), "the restarted member read nothing"
        assert_equal(rebalances(members[other]), seen)


def bad_input_raises_the_documented_exceptions(node: Fixture, client: Program) -> None:
    node.quipu("topic", "create", "small", "--config=max-batch-bytes=64KiB")
    node.quipu("topic", "create", "compacted", "--config=cleanup-policy=compact")
    node.run(client.command("errors"))
    assert_equal(node.events("small") + node.events("compacted"), [])


def web_consoles_get_topics_messages_and_lag(node: Fixture, client: Program) -> None:
    # The consoles must also show a group of Quipu's own consumers.
    publish(node, "native", RECORDS, "--create")
    node.quipu("sub", "native", "--group=native", "--count=5")
    node.run(client.command("console"))


def kcat_lists_the_brokers_and_the_partitions(node: Fixture, _: Kcat) -> None:
    node.quipu("topic", "create", "listed", "--partitions=3")
    metadata = json.loads("".join(node.run(["kcat", "-b", node.servers, "-L", "-J"])))
    assert_equal({it["id"]: it["name"] for it in metadata["brokers"]}, node.brokers)
    (topic,) = (it for it in metadata["topics"] if it["topic"] == "listed")
    leaders = [(it["partition"], it["leader"]) for it in topic["partitions"]]
    assert_equal(leaders, list(enumerate(node.leaders("listed"))))
    for partition in topic["partitions"]:
        for field in ("replicas", "isrs"):
            assert_equal(sorted(it["id"] for it in partition[field]), list(node.brokers))


def sarama_administers_topics_with_its_old_versions(node: Fixture, client: Program) -> None:
    assert_equal(node.run(client.command("admin")), ["compression.type zstd", "directories 1", "ACLs 0"])
