"""Groups with `group.protocol=consumer` (KIP-848). Java, librdkafka and franz-go are members of the same group."""

import json
import re
import time
from collections import Counter
from typing import NamedTuple, Sequence

import clients
import foreign_build
from clients import Program
from cluster import NODES, Cluster
from foreign_apache import ApacheKafka
from members import Group, Member, assert_single_owners, now, with_consumer_protocol
from node import WAIT, Fixture, assert_equal, until

PARTITIONS = 6
# The session of the tests that wait for its end. A shorter one would expire on a busy machine.
SHORT_SESSION_MS = 10_000
SHORT_SESSION = f"kafka.group-session-timeout={SHORT_SESSION_MS}ms"
# The interval that Quipu returns to a member of a stable group.
HEARTBEAT_MS = 3000
# How Java, librdkafka and franz-go print UNRELEASED_INSTANCE_ID.
UNRELEASED = "UnreleasedInstanceIdException|instance ID is still used|UNRELEASED_INSTANCE_ID"
# A partition and an offset.
Place = tuple[str, int]


def java() -> Program:
    client = clients.java()
    # Several JVMs run concurrently.
    return with_consumer_protocol(Program([*client.runtime, "-Xmx128m", "-XX:-UsePerfData"], client.main))


def librdkafka() -> Program:
    return with_consumer_protocol(clients.confluent())


def franz_go() -> Program:
    return with_consumer_protocol(clients.franz_go())


class Clients(NamedTuple):
    java: Program
    librdkafka: Program
    franz_go: Program


def all_clients() -> Clients:
    return Clients(java(), librdkafka(), franz_go())


def short_sessions() -> Cluster:
    return Cluster(SHORT_SESSION)


def apache_with_short_sessions(heartbeat_ms: int = HEARTBEAT_MS) -> ApacheKafka:
    kafka = ApacheKafka()
    for name, value in {"session.timeout.ms": SHORT_SESSION_MS, "heartbeat.interval.ms": heartbeat_ms}.items():
        kafka.settings |= {f"group.consumer.{name}": value, f"group.consumer.min.{name}": value}
    return kafka


class Workload(Group):
    """A group whose topic is written continuously."""

    def __init__(self, cluster: Fixture, name: str):
        super().__init__(cluster, name, PARTITIONS)
        self.writer = cluster.start(clients.confluent().command("count", name, "key", "", "0.04"))

    def start(self, programs: Sequence[Program]) -> list[Member]:
        members = [self.join(it) for it in programs]
        self.settle()
        return members

    def reads(self) -> list[Place]:
        return [(it.partition, it.offset) for it in self.reports() if it.kind == "read"]

    def finish(self, other_reads: Sequence[Place] = ()) -> list[Place]:
        """Checks the owners, and that all records were read and committed. Returns all reads."""
        (self.cluster.home / f"{self.name}.stop").touch()
        acks = map(str.split, self.writer.finish())
        written = {(f"{self.name}/{partition}", int(offset)) for partition, _, offset, _ in acks}
        until(f"a read of all {len(written)} records", lambda: {*self.reads(), *other_reads} == written)
        assert_single_owners(self.reports())

        if not isinstance(self.cluster, ApacheKafka):
            until("the offset commits", lambda: self.cluster.committed(self.name) == len(written))
        for member in self.running():
            member.leave()
        return [*self.reads(), *other_reads]


def assert_no_repeats(reads: list[Place]) -> None:
    assert_equal([place for place, count in Counter(reads).items() if count > 1], [])


def a_second_member_takes_over_half_of_the_partitions(node: Fixture, client: Program) -> None:
    group = Workload(node, "halves")
    for _ in range(2):
        group.start([client])
    assert_no_repeats(group.finish())


def no_partition_has_two_owners_while_members_join_leave_and_are_killed(cluster: Fixture, programs: Clients) -> None:
    group = Workload(cluster, "owners")
    for client, member in zip(programs, group.start(programs)):
        began = now()
        member.leave()
        group.settle()
        assert_equal({it.member for it in group.changes(began) if it.kind == "revoked"}, set(member.names))
        group.start([client])
    assert_no_repeats(group.reads())

    # Each successor joins while the killed member still owns partitions.
    for client, member in zip(programs, group.running()):
        member.kill()
        group.start([client])
    group.finish()


def a_killed_coordinator_and_a_rolling_restart_revoke_nothing(cluster: Cluster, programs: Clients) -> None:
    def describe() -> dict:
        return cluster.query("group", "describe", group.name)

    def restart(node: int) -> None:
        group.wait_for_reads()
        cluster.start_node(node)
        cluster.wait_healthy()

    def wait_for_commits() -> None:
        def has_committed() -> bool:
            positions = {f"{group.name}/{it['partition']}": it["committed"] or 0 for it in describe()["partitions"]}
            return all(positions[it.partition] > it.offset for it in reads)

        group.wait_for_reads()
        reads = group.owned()
        until("an offset commit of each member", has_committed)

    group = Workload(cluster, "restarts")
    group.start(programs)
    began = now()
    before = describe()

    cluster.kill(before["coordinator"])
    wait_for_commits()
    restart(before["coordinator"])
    for node in NODES:
        cluster.stop(node)
        restart(node)
    wait_for_commits()

    assert_equal(group.changes(began), [])
    assert_equal(describe()["epoch"], before["epoch"])
    assert_no_repeats(group.finish())


def a_static_member_keeps_its_partitions_and_a_second_process_is_rejected(cluster: Fixture, programs: Clients) -> None:
    group = Workload(cluster, "static")
    instances = programs._asdict()
    members = {name: group.join(client, KAFKA_INSTANCE=name) for name, client in instances.items()}
    group.settle()
    for name, client in instances.items():
        began = now()
        second = cluster.start(client.command("member", group.name, group.name, "second"), KAFKA_INSTANCE=name)
        assert second.child.wait(WAIT) != 0, f"the second process of {name} did not fail"
        assert re.search(UNRELEASED, second.read("err")), f"{name} did not report UNRELEASED_INSTANCE_ID"
        assert_equal(second.read("out"), "")
        assert_equal(group.changes(began), [])

        # franz-go omits its instance id when it leaves, so Apache Kafka rejects that request.
        if client is programs.franz_go and isinstance(cluster, ApacheKafka):
            continue
        owned = set(members[name].owned())
        members[name].leave()
        successor = group.join(client, KAFKA_INSTANCE=name)
        group.settle()
        assert_equal(set(successor.owned()), owned)
        assert_equal({it.member for it in group.changes(began)}, {*members[name].names, *successor.names})
    assert_no_repeats(group.finish())


def a_regex_selects_a_new_topic_but_not_a_denied_one(cluster: Cluster, programs: Clients) -> None:
    """Each client has its own group, because each sends the expression in another form."""

    def has_read(member: Member) -> bool:
        return {it.partition for it in member.owned().values() if it.kind == "read"} >= expected

    login = cluster.token_login("reader", "subscribe:news-open-*", "subscribe:old-*", "join:regex-*")
    groups = {f"regex-{name}": client for name, client in programs._asdict().items()}
    members: list[Member] = []
    expected = set()
    for number in (1, 2):
        # The allowed topic is last, so a member that reads it could also have received the others.
        for topic in (f"news-secret-{number}", f"old-news-open-{number}", f"news-open-{number}"):
            cluster.create_topic(topic, 1)
            cluster.quipu("pub", topic, "paid")
        if not members:
            members = [Member(cluster, client, name, "^news-[a-z]+-[0-9]", [name], **login) for name, client in groups.items()]
        expected.add(f"news-open-{number}/0")
        until(f"the record in news-open-{number}", lambda: all(map(has_read, members)))

    for name, member in zip(groups, members):
        assert_equal({it.partition for it in member.reports}, expected)
        # A client does not report an assigned topic whose name it cannot look up.
        assert_equal({f"{it['topic']}/{it['partition']}" for it in cluster.positions(name)}, expected)


def classic_members_are_replaced_one_at_a_time_and_back(cluster: Fixture, programs: Clients) -> None:
    """A program exits at its first error. Quipu lets the new members wait, and Apache Kafka converts the group."""
    classic = Clients(clients.java(), clients.confluent(), clients.franz_go())
    group = Workload(cluster, "upgrade")
    group.start(classic)
    for successors in (programs, classic):
        for client, old in zip(successors, group.running()):
            new = group.join(client).process
            until("the subscription", lambda: new.assert_running() or "subscribed\n" in new.read("err"))
            # No client reports that it waits. This is enough time for a rejected join and a retry.
            time.sleep(2)
            if isinstance(cluster, Cluster):
                until("a waiting member", lambda: cluster.query("group", "describe", group.name)["waiting"])
            old.leave()
            group.wait_for_reads()
        group.settle()
    group.finish()


def consumer_groups(cluster: Fixture, *arguments: str) -> str:
    """What kafka-consumer-groups.sh prints, even if it fails."""
    tool = [*foreign_build.apache_kafka(), "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"]
    program = cluster.start([*tool, "--bootstrap-server", cluster.servers, *arguments])
    program.child.wait(WAIT)
    return program.read("out") + program.read("err")


def the_tool_of_kafka_describes_and_resets_the_group(cluster: Fixture, programs: Clients) -> None:
    def table(*arguments: str) -> list[dict[str, str]]:
        lines = consumer_groups(cluster, *arguments).splitlines()
        header, *rows = (it.split() for it in lines if it.startswith(("GROUP ", "tool ")))
        return [dict(zip(header, row, strict=True)) for row in rows]

    group = Workload(cluster, "tool")
    group.start(programs)
    describe = ["--describe", "--group=tool"]
    assert_equal(table("--list", "--type", "--state"), [{"GROUP": "tool", "TYPE": "Consumer", "STATE": "Stable"}])
    owners = {f"{it['TOPIC']}/{it['PARTITION']}": it["CLIENT-ID"] for it in table(*describe)}
    assert_equal(owners, {it.partition: it.member for it in group.owned()})
    members = table(*describe, "--members", "--verbose")
    assert_equal([it["#PARTITIONS"] for it in members], ["2"] * len(programs))
    for member in members:
        assert_equal(member["TARGET-ASSIGNMENT"], member["CURRENT-ASSIGNMENT"])

    reset = ["--reset-offsets", "--group=tool", "--topic=tool", "--to-offset=2", "--execute"]
    assert "is inactive" in consumer_groups(cluster, *reset), "the tool did not reject the reset of an active group"
    reads = group.finish()
    assert_no_repeats(reads)

    consumer_groups(cluster, *reset)
    group.join(programs.librdkafka)
    expected = sorted((partition, offset) for partition, offset in reads if offset >= 2)
    until("the records from offset 2", lambda: sorted(group.reads()[len(reads) :]) == expected)


def a_rust_consumer_shares_the_group(cluster: Cluster, programs: Clients) -> None:
    group = Workload(cluster, "shared")
    group.start(programs)
    began = now()
    lines = cluster.quipu("sub", "shared", "--group=shared", "--from=start", "--count=10", "-o", "json")
    reads = [(f"shared/{it['partition']}", it["offset"]) for it in map(json.loads, lines)]
    group.settle()

    revoked = {it.partition for it in group.changes(began) if it.kind == "revoked"}
    assert {partition for partition, _ in reads} <= revoked, f"it read {reads}, but only {revoked} were revoked"
    assert_no_repeats(group.finish(reads))


KILLS = [no_partition_has_two_owners_while_members_join_leave_and_are_killed]
# These tests also run against Apache Kafka.
PORTABLE = [
    a_static_member_keeps_its_partitions_and_a_second_process_is_rejected,
    classic_members_are_replaced_one_at_a_time_and_back,
    the_tool_of_kafka_describes_and_resets_the_group,
]
CHANGES = [*PORTABLE, a_rust_consumer_shares_the_group, a_killed_coordinator_and_a_rolling_restart_revoke_nothing]
