"""Producers and consumer groups while nodes are killed and restarted."""

import bisect
import json
import statistics
import time
from contextlib import contextmanager
from itertools import pairwise, zip_longest
from typing import NamedTuple

import clients
from clients import Program
from cluster import NODES, Cluster
from node import assert_equal, until
from scenarios import assignment

KILLS = 100
# A client that is told "no leader" during the election pauses for a second.
PAUSE_MEDIAN_MAX_MS = 300
# One partition in each shard.
PARTITIONS = 6


def both_clients() -> dict[str, Program]:
    return {"confluent-kafka": clients.confluent(), "java": clients.java()}


def now() -> float:
    return time.time() * 1000


def summary(milliseconds: list[int]) -> str:
    return f"median {statistics.median(milliseconds):.0f} ms, longest {max(milliseconds)} ms"


class Ack(NamedTuple):
    partition: int
    number: int
    offset: int
    time: int


class Counter:
    """A program that runs the command `count`, and the acknowledgements that it has received."""

    def __init__(self, cluster: Cluster, client: Program, topic: str, key: str, **login: str):
        self.key = key
        self.partitions = len(cluster.leaders(topic))
        self.stop_file = cluster.home / f"{topic}.stop"
        self.process = cluster.start(client.command("count", topic, key), **login)
        self.acks: list[Ack] = []
        self.bytes_read = 0

    def read(self) -> list[Ack]:
        """Returns the acknowledgements that have arrived since the last call."""
        with open(self.process.files / "out", "rb") as output:
            output.seek(self.bytes_read)
            lines = [line for line in output.read().splitlines(keepends=True) if line.endswith(b"\n")]
        self.bytes_read += sum(map(len, lines))
        acks = [Ack(*map(int, line.split())) for line in lines]
        self.acks += acks
        return acks

    def wait_for_progress(self) -> None:
        """Waits until every partition acknowledges more records.

        Acknowledgements that a killed node sent earlier may still be printed, so this waits twice.
        """

        def has_progressed() -> bool:
            self.process.assert_running()
            waiting.difference_update(it.partition for it in self.read())
            return not waiting

        self.read()
        for _ in range(2):
            waiting = set(range(self.partitions))
            until(f"{self.key} to write to every partition", has_progressed)

    def pauses(self, kills: list[float]) -> list[int]:
        """For each kill, the longest time without an acknowledgement in one partition, up to the next kill."""
        longest = [0] * len(kills)
        for partition in range(self.partitions):
            for earlier, later in pairwise(it.time for it in self.acks if it.partition == partition):
                if (kill := bisect.bisect(kills, later) - 1) >= 0:
                    longest[kill] = max(longest[kill], later - earlier)
        return longest


def stop_counters(counters: list[Counter]) -> None:
    """Waits until the producers of a topic have delivered all their records and exited successfully."""
    counters[0].stop_file.touch()
    for counter in counters:
        counter.process.finish()
        counter.read()


def assert_stored_once(cluster: Cluster, topic: str, counters: list[Counter]) -> None:
    """The topic has exactly the acknowledged records, at their offsets and in the order of their numbers."""
    events = cluster.events(topic)
    for counter in counters:
        for partition in range(counter.partitions):
            place = f"{counter.key}, partition {partition}"
            stored = [it for it in events if it["key"] == counter.key and it["partition"] == partition]
            acks = [it for it in counter.acks if it.partition == partition]
            for number, (event, ack) in enumerate(zip_longest(stored, acks)):
                if not (event and ack and int(event["value"]) == ack.number == number and event["offset"] == ack.offset):
                    near = slice(max(number - 2, 0), number + 3)
                    offsets = [(it["value"], it["offset"]) for it in stored[near]]
                    raise AssertionError(f"{place}, record {number}: stored as {offsets}, acknowledged as {acks[near]}")
    assert_equal(len(events), sum(len(it.acks) for it in counters))


def idempotent_producers_lose_and_repeat_nothing_in_100_leader_kills(cluster: Cluster, programs: dict) -> None:
    cluster.quipu("topic", "create", "numbers", f"--partitions={PARTITIONS}")
    counters = [Counter(cluster, client, "numbers", name) for name, client in programs.items()]
    kills, restarts, victims = [], [], []
    for counter in counters:
        counter.wait_for_progress()
    for kill in range(KILLS):
        # Both producers write to every partition, and the leader is read directly before the kill.
        partition = kill % PARTITIONS
        victims.append(victim := cluster.leader_of("numbers", partition))
        kills.append(now())
        cluster.kill(victim)
        assert cluster.leader_of("numbers", partition) != victim
        for counter in counters:
            counter.wait_for_progress()
        restarts.append(now())
        cluster.start_node(victim)
        cluster.wait_healthy()
        for counter in counters:
            counter.wait_for_progress()
    stop_counters(counters)
    assert_stored_once(cluster, "numbers", counters)
    print(f"      {len(kills)} kills; of the nodes 1, 2 and 3: {[victims.count(node) for node in NODES]}")
    for counter in counters:
        pauses = counter.pauses(sorted(kills + restarts))
        print(f"      {counter.key}: {len(counter.acks)} records; pause after a kill: {summary(pauses[::2])}")
        # This includes the client's backoff before it connects to the node again.
        print(f"      {counter.key}: pause after the node's return: {summary(pauses[1::2])}")
        assert counter.key == "java" or statistics.median(pauses[::2]) < PAUSE_MEDIAN_MAX_MS, pauses


class Workload:
    """A producer, a group of three members of two clients, and a process that samples its positions.

    The topic and the group have the same name.
    """

    def __init__(self, cluster: Cluster, programs: dict[str, Program], name: str):
        self.cluster, self.name = cluster, name
        python, java = programs.values()
        cluster.wait_healthy()
        cluster.quipu("topic", "create", name, f"--partitions={PARTITIONS}")
        self.counter = Counter(cluster, python, name, "counter")
        self.members = [it.consume(cluster, name, [name], KAFKA_SYNC_COMMITS="1") for it in (java, python, python)]
        # For each member in each call of `undisturbed`, the longest time between two commits.
        self.pauses: list[int] = []
        self.running = list(self.members)
        # One line per sample. It is empty if the command failed.
        sample = f"quipu group describe {name} -o json | tr -d '\\n'; echo"
        self.sampler = cluster.start(["bash", "-c", f"while sleep 0.1; do {sample}; done"])
        self.wait_for_progress()

    def coordinator(self) -> int:
        return self.cluster.query("group", "describe", self.name)["coordinator"]

    def has_committed(self, acks: list[Ack]) -> bool:
        positions = {it["partition"]: it["committed"] or 0 for it in self.cluster.positions(self.name)}
        return all(ack.offset < positions.get(ack.partition, 0) for ack in acks)

    def is_balanced(self) -> bool:
        shares = [assignment(member) for member in self.running]
        return all(shares) and sorted(sum(shares, [])) == [str(it) for it in range(PARTITIONS)]

    def wait_for_progress(self) -> None:
        """Waits until new records of every partition are committed, and all members share the partitions."""
        self.counter.wait_for_progress()
        until("the group to commit new records", lambda: self.has_committed(self.counter.acks) and self.is_balanced())

    @contextmanager
    def undisturbed(self):
        """Checks that no member loses a partition or fails to commit, until the group has made progress."""
        began = now()
        yield
        self.wait_for_progress()
        for member in self.running:
            lines = [it.split() for it in member.read("err").split("\n")[:-1]]
            problems = [it for it in lines if it[:1] in (["revoked"], ["assigned"], ["failed"]) and int(it[1]) >= began]
            assert_equal(problems, [])
            commits = [int(it[1]) for it in lines if it[:1] == ["committed"]]
            self.pauses.append(max(later - earlier for earlier, later in pairwise(commits) if later >= began))

    def finish(self) -> None:
        """Checks that every record was read, and that no position went back."""
        stop_counters([self.counter])
        until("the group to commit all records", lambda: self.has_committed(self.counter.acks))
        assert_stored_once(self.cluster, self.name, [self.counter])
        for member in self.running:
            member.assert_running()
        lines = [line.split("\t") for member in self.members for line in member.read("out").split("\n")[:-1]]
        expected = {(it.partition, it.offset, it.number) for it in self.counter.acks}
        assert_equal({(int(it[1]), int(it[2]), int(it[5])) for it in lines} ^ expected, set())

        samples = [json.loads(line)["partitions"] for line in self.sampler.lines() if line]
        samples = [{it["partition"]: it["committed"] or 0 for it in sample} for sample in samples]
        assert len(samples) >= 10, samples
        for earlier, later in pairwise(samples):
            assert all(later.get(it, 0) >= earlier[it] for it in earlier), f"{earlier} went back to {later}"
        print(f"      {len(expected)} records, {len(lines) - len(expected)} read again; {len(samples)} samples")
        print(f"      pause of a member's commits: {summary(self.pauses)}")


def a_group_survives_kills_of_its_coordinator_a_member_and_another_node(cluster: Cluster, programs: dict) -> None:
    def kill_and_restart(node: int) -> None:
        with workload.undisturbed():
            cluster.kill(node)
            workload.wait_for_progress()
            cluster.start_node(node)
            cluster.wait_healthy()

    workload = Workload(cluster, programs, "kills")
    kill_and_restart(workload.coordinator())
    workload.running.pop().kill()
    workload.wait_for_progress()
    others = until("another leader", lambda: set(cluster.leaders("kills")) - {workload.coordinator(), None})
    kill_and_restart(min(others))
    workload.finish()


def a_group_survives_a_rolling_restart(cluster: Cluster, programs: dict) -> None:
    workload = Workload(cluster, programs, "rolling")
    began = now()
    for node in NODES:
        with workload.undisturbed():
            cluster.quipu("node", "drain", str(node), "--until-restart", "--wait-until-safe")
            cluster.stop(node)
            cluster.start_node(node)
            cluster.wait_healthy()
    # Without a drain, the coordinator transfers its shards while it stops.
    with workload.undisturbed():
        cluster.stop(node := workload.coordinator())
        cluster.start_node(node)
        cluster.wait_healthy()
    workload.finish()
    print(f"      the producer's longest pause: {workload.counter.pauses([began])[0]} ms")
