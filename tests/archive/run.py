#!/usr/bin/env python3
"""The archive on real components: three nodes, Kafka's clients, and SeaweedFS behind a proxy with faults.

The nodes are started from QUIPU_BIN. Arguments select the tests whose names contain them.
"""

import argparse
import re
import sys
import time
from itertools import pairwise
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path += [str(HERE.parent / "kafka"), str(HERE.parent / "backup")]

import clients
import install
from archived import ARCHIVED, NO_OLD_ENTRIES, SEALED_SOON, ArchivedCluster, archive_end
from failover import both_clients
from faults import Fault, FaultyProxy, Request, Rotation, always
from node import WAIT, assert_equal, until
from records import KEYS, VALUE_BYTES, Consumer, Record, assert_native_read, write
from seaweed import Seaweed
from suite_outcome import Outcome

MIB = 1 << 20
CACHE_BYTES = 16 * MIB
SMALL_SEGMENTS = ("segment-bytes=1MiB", SEALED_SOON)
# This many records do not fit into one segment.
SEGMENT_RECORDS = MIB // VALUE_BYTES + 1
# One partition in each shard.
PARTITIONS = range(6)
TOPIC = "fees"


class Site(ArchivedCluster):
    """A cluster that reaches its bucket through `proxy`, and its clients."""

    def __init__(self, s3: Seaweed, *settings: str):
        super().__init__(s3, "archive.check-interval=1s", f"archive.cache-bytes={CACHE_BYTES // MIB}MiB", *settings)
        self.clients = both_clients()

    def start_nodes(self) -> None:
        self.proxy = FaultyProxy(self.s3.address)
        self.variables["AWS_ENDPOINT_URL"] = self.resources.enter_context(self.proxy.running())
        self.add_script("admin", [*self.clients["java"].runtime, HERE / "Tiered.java"])
        super().start_nodes()

    def create_archived(self, topic: str, partitions: int) -> str:
        """Returns the topic's id."""
        self.create_topic(topic, partitions, *ARCHIVED, *SMALL_SEGMENTS)
        return self.topic_id(topic)

    def consumers(self) -> list[Consumer]:
        return [Consumer(self, name, client, TOPIC) for name, client in self.clients.items()]

    def assert_all_clients_read(self, expected: list[Record]) -> None:
        consumers = self.consumers()
        assert_native_read(self, TOPIC, expected)
        for consumer in consumers:
            consumer.wait_for(expected)
        self.kill_programs()

    def failure(self, *command: str) -> str:
        """The output of a command if it fails, and otherwise nothing."""
        program = self.start(list(command))
        code = program.child.wait(WAIT)
        self.programs.remove(program)
        return program.read("out") + program.read("err") if code else ""

    def wait_for_problem(self, node: int, text: str) -> None:
        health = ["quipu", "cluster", "health", f"--servers={self.listeners[node]['client']}"]
        until(f"node {node} to report `{text}`", lambda: text in self.failure(*health))

    def restart(self, node: int, **variables: str) -> None:
        self.stop(node)
        self.start_node(node, **variables)
        until(f"node {node} to serve clients", lambda: not self.failure("quipu", "node", "health"))

    def lead(self, node: int) -> None:
        for shard in {it["shard"] for it in self.partitions(TOPIC)}:
            self.quipu("shard", "lead", str(shard), f"--node={node}")
        until(f"node {node} to lead", lambda: set(self.leaders(TOPIC)) == {node})

    def wait_swept(self, topic: str) -> None:
        topic_id = self.topic_id(topic)

        def is_swept() -> bool:
            names = self.objects(topic_id)
            return all(is_covered_once(it, names) for it in self.partitions(topic))

        until(f"the sweep of {topic}", is_swept)

    def count_in_bucket(self, text: str) -> int:
        """An object that is deleted after it was listed is a failure, because it may have had the text."""
        return sum(self.s3.read(it).count(text.encode()) for it in self.objects(self.topic_id(TOPIC)))

    def wait_for_failed_reads(self, partitions: range) -> None:
        """Waits until another read of the archive has failed on the leader of each partition."""

        def failures(node: int) -> float:
            name = "quipu_archive_requests_total"
            return sum(self.metric(node, name, kind="get", result=it) for it in ("unavailable", "timed_out"))

        leaders = {self.leader_of(TOPIC, it) for it in partitions}
        before = {node: failures(node) for node in leaders}
        until("failed reads", lambda: all(failures(it) > before[it] for it in leaders))


def is_covered_once(partition: dict, names: list[str]) -> bool:
    """Whether each offset of the partition is in exactly one object, and it has no other objects."""
    found = re.findall(rf"/{partition['index']}/(\d+)-(\d+)-", " ".join(names))
    ranges = [range(int(start), int(end)) for start, end in sorted(found)]
    is_contiguous = all(earlier.stop == later.start for earlier, later in pairwise(ranges))
    return is_contiguous and partition["log_start"] in ranges[0] and ranges[-1].stop == partition["high_watermark"]


def note(text: str) -> None:
    print(f"      {time.strftime('%T')} {text}", flush=True)


def hang_one_upload(site: Site, topic: str, otherwise: Rotation) -> list[Record]:
    """Creates a topic whose first object is stored, while its leader never receives a response."""
    topic_id = site.create_archived(topic, 1)
    uploads = []

    def rule(request: Request) -> Fault | None:
        if request.operation == "put" and topic_id in request.path:
            uploads.append(request)
            if request == uploads[0]:
                return Fault.HANG
        return otherwise(request)

    site.proxy.rule = rule
    records = write(site, topic, [0], SEGMENT_RECORDS)
    until("the object without a response", lambda: site.objects(topic_id))
    return records


def write_objects(site: Site, count: int) -> list[Record]:
    """Gives each partition at least this many objects. An upload would join the segments of a backlog."""
    records = []
    for number in range(count):
        records += write(site, TOPIC, PARTITIONS, SEGMENT_RECORDS)
        start = number * SEGMENT_RECORDS
        until("the uploads", lambda: min(map(archive_end, site.partitions(TOPIC))) > start)
    return records


def erase(site: Site, records: list[Record], key: str) -> list[Record]:
    """Returns the remaining records."""
    assert site.count_in_bucket(key) > 0
    site.quipu("erase", "start", f"--key={key}", f"--topic={TOPIC}", "--wait", "--yes")
    assert_equal(site.count_in_bucket(key), 0)
    return [it for it in records if it.key != key]


def trim(site: Site, records: list[Record], start: int) -> list[Record]:
    """Returns the remaining records."""
    for partition in PARTITIONS:
        site.quipu("topic", "trim", TOPIC, f"--partition={partition}", f"--before={start}", "--yes")
    site.wait_swept(TOPIC)
    return [it for it in records if it.offset >= start]


def a_topic_lives_and_is_deleted_while_a_third_of_the_requests_have_faults(site: Site) -> None:
    rotation = Rotation()
    hung_records = hang_one_upload(site, "hung", rotation)

    note("upload, release and cold reads")
    topic_id = site.create_archived(TOPIC, len(PARTITIONS))
    records = write_objects(site, 4)
    site.wait_released(TOPIC)
    site.assert_all_clients_read(records)

    note("erasure")
    site.wait_swept(TOPIC)
    records = erase(site, records, KEYS[0])
    site.assert_all_clients_read(records)

    note("sweeps after a trim, and after the upload that hung")
    records = trim(site, records, 2 * SEGMENT_RECORDS + 10)
    site.wait_released("hung")
    site.wait_swept("hung")
    until("the deadline of the upload", lambda: site.requests(kind="put", result="timed_out"))

    note("a new node, which then reads and uploads")
    old, new = site.swap_last_node()
    site.quipu("node", "replace", str(old), "--yes")
    site.lead(new)
    records += write(site, TOPIC, PARTITIONS, 10)
    site.wait_released(TOPIC)
    assert_native_read(site, TOPIC, records)

    note("the sweep of a deleted topic")
    site.quipu("topic", "delete", TOPIC, "--yes")
    until("the sweep", lambda: not site.objects(topic_id))
    assert_native_read(site, "hung", hung_records)
    assert_equal(rotation.unused, set())


def a_node_with_wrong_credentials_keeps_its_segments_and_names_the_remedy(site: Site) -> None:
    variable, secret = "AWS_SECRET_ACCESS_KEY", "a-mistyped-secret"
    topic_id = site.create_archived(TOPIC, 1)
    records = write(site, TOPIC, [0], SEGMENT_RECORDS)
    until("the first upload", lambda: site.objects(topic_id))

    site.lead(1)
    site.restart(3, **{variable: secret})
    site.wait_for_problem(3, variable)
    records += write(site, TOPIC, [0], SEGMENT_RECORDS)
    site.wait_released(TOPIC, 1, 2)

    checks = {"name": "quipu_archive_requests_total", "kind": "head", "result": "denied"}
    denied = site.metric(3, **checks)
    until("node 3 to attempt a release", lambda: site.metric(3, **checks) > denied)

    site.lead(3)
    message = site.failure("quipu", "archive", "verify", TOPIC)
    assert variable in message, message
    assert secret not in message + site.nodes[3].read("out") + site.nodes[3].read("err")
    assert site.local_bytes(3, topic_id) > MIB

    site.restart(3)
    site.wait_released(TOPIC)
    assert_native_read(site, TOPIC, records)


def during_an_outage_writes_and_tail_reads_continue_and_no_position_jumps(site: Site) -> None:
    # Each consumer reads both kinds of partitions from each node.
    cold_partitions, tail_partitions = range(6), range(6, 12)
    site.create_archived(TOPIC, 12)
    blocked = write(site, TOPIC, cold_partitions, 100)
    site.wait_released(TOPIC)

    site.proxy.rule = always(Fault.UNAVAILABLE)
    consumers = site.consumers()
    tail = []

    def assert_only_the_tail_is_read() -> None:
        # A consumer whose position has jumped to the end would read these.
        blocked.extend(write(site, TOPIC, cold_partitions, 10))
        tail.extend(write(site, TOPIC, tail_partitions, SEGMENT_RECORDS))
        for consumer in consumers:
            consumer.wait_for(tail)

    assert_only_the_tail_is_read()
    for fault in (Fault.UNAVAILABLE, Fault.NO_RESPONSE, Fault.HANG):
        note(fault.value)
        site.proxy.rule = always(fault)
        site.wait_for_failed_reads(cold_partitions)
        assert_only_the_tail_is_read()
        site.wait_for_problem(1, "archiving is stalled")

    note("a node restarts")
    site.restart(1)
    assert_only_the_tail_is_read()

    site.proxy.heal()
    for consumer in consumers:
        consumer.wait_for(blocked + tail)
    site.wait_released(TOPIC)


def consumers_read_200_cold_partitions_with_a_small_cache_and_a_slow_bucket(site: Site) -> None:
    site.create_archived(TOPIC, 200)
    records = write(site, TOPIC, range(200), 100)
    size = len(records) * VALUE_BYTES
    cached_max = len(site.members) * CACHE_BYTES
    assert size > cached_max
    site.wait_released(TOPIC)

    site.proxy.rule = always(Fault.DELAY)
    for name, client in site.clients.items():
        began, before = time.monotonic(), site.proxy.downloaded_bytes
        Consumer(site, name, client, TOPIC).wait_for(records)
        site.kill_programs()

        downloaded = site.proxy.downloaded_bytes - before
        note(f"{name} read {size // MIB} MiB in {time.monotonic() - began:.0f} s, and the nodes {downloaded // MIB} MiB")
        assert downloaded >= size - cached_max, "the nodes keep more than their caches allow"
        assert downloaded <= 2 * size, "the nodes evict blocks before they are read"


def committed_reads_and_time_lookups_are_the_same_before_and_after_archiving(site: Site) -> None:
    """The topic is its own twin, because concurrent transactions would give a second topic other offsets."""
    site.create_topic(TOPIC, 1, *SMALL_SEGMENTS)
    records, lookups = [], ["0", "earliest", "latest", "max-timestamp"]
    # Each round aborts more than 1,000 transactions.
    for _ in range(3):
        began_ms = int(time.time() * 1000)
        records += write(site, TOPIC, [0], 500)
        for line in site.run(site.clients["confluent-kafka"].command("abort", TOPIC)):
            offset, value = line.split()
            records.append(Record(0, int(offset), "key", value))

        unordered = range(began_ms - 600, began_ms, 13)
        transactional = range(began_ms, int(time.time() * 1000) + 500, 250)
        lookups += map(str, [*unordered, *transactional])

    site.assert_all_clients_read(records)
    local_events = site.events(TOPIC)
    local_offsets = site.run(["admin", "offsets", TOPIC, *lookups])
    assert len(set(local_offsets)) > 20, local_offsets

    site.alter_topic(TOPIC, *ARCHIVED)
    site.wait_released(TOPIC)
    # The nodes forget the aborted ranges that they have read.
    for node in site.members:
        site.restart(node)

    site.assert_all_clients_read(records)
    assert_equal(site.events(TOPIC), local_events)
    assert_equal(site.run(["admin", "offsets", TOPIC, *lookups]), local_offsets)
    assert site.proxy.downloaded_bytes > CACHE_BYTES


def the_admin_client_of_java_sets_and_reads_the_settings_and_the_tiered_offsets(site: Site) -> None:
    def configure(command: str, *settings: str) -> None:
        site.run(["admin", command, TOPIC, *settings])
        names = [it.partition("=")[0] for it in settings]
        assert_equal(site.run(["admin", "describe", TOPIC, *names]), list(settings))

    def offsets() -> list[int]:
        names = ["earliest", "earliest-local", "latest-tiered", "earliest-pending-upload", "latest"]
        return [int(it.split()[0]) for it in site.run(["admin", "offsets", TOPIC, *names])]

    # On a disk that is 80 % full, a node releases segments early, unless it cannot check their objects.
    site.proxy.rule = lambda request: Fault.UNAVAILABLE if request.operation == "head" else None
    configure("create", "remote.storage.enable=true", "local.retention.ms=3600000", "segment.ms=10000")
    assert_equal(offsets(), [0, 0, -1, -1, 0])
    records = write(site, TOPIC, [0], 100)

    for setting, remedy in [("remote.log.delete.on.disable=true", "only false"), ("cleanup.policy=compact", "archive")]:
        message = site.failure("admin", "alter", TOPIC, setting)
        assert "InvalidConfigurationException" in message and remedy in message, f"{setting}: {message}"

    until("the upload", lambda: archive_end(*site.partitions(TOPIC)) == 100)
    assert_equal(offsets(), [0, 0, 99, 100, 100])

    site.proxy.heal()
    configure("alter", "local.retention.ms=-2", "local.retention.bytes=0")
    site.wait_released(TOPIC)
    configure("alter", "remote.storage.enable=false", "remote.log.delete.on.disable=false")
    records += write(site, TOPIC, [0], 500)
    assert_equal(offsets(), [0, 100, 99, 100, 600])
    assert_native_read(site, TOPIC, records)


# Each test, and the further settings of its nodes.
TESTS = {
    the_admin_client_of_java_sets_and_reads_the_settings_and_the_tiered_offsets: [],
    a_node_with_wrong_credentials_keeps_its_segments_and_names_the_remedy: [],
    during_an_outage_writes_and_tail_reads_continue_and_no_position_jumps: [],
    committed_reads_and_time_lookups_are_the_same_before_and_after_archiving: [],
    consumers_read_200_cold_partitions_with_a_small_cache_and_a_slow_bucket: [],
    a_topic_lives_and_is_deleted_while_a_third_of_the_requests_have_faults: [NO_OLD_ENTRIES],
}


def run(test, s3: Seaweed, outcome: Outcome) -> None:
    with outcome.attempt(test.__name__), Site(s3, *TESTS[test]) as site, outcome.test(test.__name__, site.output):
        test(site)
        site.proxy.heal()
        site.wait_healthy()
        site.quipu("archive", "verify", "--thorough")


def main() -> int:
    names = "\n".join(it.__name__ for it in TESTS)
    parser = argparse.ArgumentParser(description=__doc__, epilog=names, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("words", nargs="*")
    words = parser.parse_args().words

    outcome = Outcome("the archive suite")
    with outcome.attempt():
        install.require("curl", "--version")
        install.activate(clients.HERE / "python/requirements.txt")
        with Seaweed() as s3:
            for test in TESTS:
                if all(word in test.__name__ for word in words):
                    run(test, s3, outcome)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
