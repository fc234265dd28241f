#!/usr/bin/env python3
"""Compares Quipu with Kafka, NATS and RabbitMQ, each under its vendor's load generator.

    cargo xtask bench [kafka] [nats] [rabbitmq] [--only LOAD…]

Each system has three nodes, and records have 1 KiB. The binary is QUIPU_BIN, and the data is stored in
TMPDIR. The exit code is 1 if a run failed, and 3 if a peer could not be installed.
docs/benchmarks.md describes the method.
"""

import argparse
import base64
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from statistics import geometric_mean, mean
from typing import Callable, Iterator, NamedTuple

from queues import RABBITMQ, cluster_of, start_rabbitmq, turns
from transactions import optimized
from usage import processor_seconds, resident_mib
from versus_results import Figures, Results, describe

# `queues` has put tests/kafka on the path.
import install
import node
from cluster import NODES
from foreign_apache import ApacheKafka
from foreign_build import KAFKA
from node import QUIPU, ROOT, Fixture, Process, until
from suite_outcome import Outcome

FILES = ROOT / "benches/versus"
NATS = "2.15.4"
NATS_CLI = "0.5.1"
RECORD_BYTES = 1024
LARGE_BATCH_BYTES = 128 * 1024
LARGE_BATCHES = f"batch.size={LARGE_BATCH_BYTES}"
# So few records per second that each is alone.
LONE_RATE = 50
# A cluster may grow by this much in a run whose topic is deleted.
LEFTOVER_MIB = 256

KAFKA_LOADS = ("defaults", "large-batches", "reading", "latency")
# The loads of NATS and RabbitMQ, with their titles and their numbers of partitions.
PARTITIONED_LOADS = {"1-partition": ("1 partition", 1), "12-partitions": ("12 partitions", 12)}

# One run of a generator, which lasts at least this many seconds.
Run = Callable[[int], Figures]


class Side(NamedTuple):
    """One system under a load. `variants` are the settings of its generator; the fastest one counts."""

    system: str
    # Whether it flushes before it acknowledges. None for a load that only reads.
    flushes: bool | None
    variants: dict[str, Run]


class Load(NamedTuple):
    """`--only` selects it by its name. The ratios compare the first side with each of the others."""

    name: str
    title: str
    sides: list[Side]
    # The records per second of a load that measures latency.
    offered: int | None = None


class Work(NamedTuple):
    """What a generator reports."""

    records: float
    seconds: float

    @property
    def rate(self) -> float:
        return self.records / self.seconds


def parse(pattern: str, output: str) -> list[float]:
    """The numbers that the groups of the pattern match."""
    found = re.search(pattern, output, re.MULTILINE)
    assert found, f"expected {pattern} in the generator's output:\n{output}"
    return [float(it.replace(",", "")) for it in found.groups()]


def repeat(seconds: int, step: Callable[[float], Work]) -> Work:
    """Repeats a step until the steps have lasted this long. Its argument is the remaining time."""
    total = Work(0, 0)
    while total.seconds < seconds:
        work = step(seconds - total.seconds)
        total = Work(total.records + work.records, total.seconds + work.seconds)
    return total


class Sizer:
    """Adapts a generator that takes a number of records. The number follows from its previous rate."""

    def __init__(self):
        self.rate = 2000.0

    def send_for(self, seconds: int, send: Callable[[int], Work]) -> Work:
        def step(remaining: float) -> Work:
            # The margin prevents a series of ever shorter steps.
            work = send(round(self.rate * (remaining + 0.5)))
            self.rate = work.rate
            return work

        total = repeat(seconds, step)
        self.rate = total.rate
        return total


def quiesce() -> None:
    """Lets the servers finish their previous work, and the kernel write its pages."""
    time.sleep(0.5)
    os.sync()


def observe(cluster: Fixture, generate: Callable[[], Work]) -> Figures:
    """The rate of a generator, and what it costs the three servers."""
    quiesce()
    before = sum(processor_seconds(cluster))
    work = generate()
    used = sum(processor_seconds(cluster)) - before

    assert work.records > 0, "no record was acknowledged"
    gigabytes = work.records * RECORD_BYTES / 1e9
    costs = {"cpu_seconds_per_gb": used / gigabytes, "memory_mib": sum(resident_mib(cluster))}
    return {"rate": work.rate, "seconds": work.seconds} | costs


def stored_mib(cluster: Fixture) -> int:
    """Omits Quipu's journals, whose files are recycled and not deleted."""
    # `du` fails if a file is deleted meanwhile, but still prints the sum.
    du = subprocess.run(["du", "-sm", "--exclude=journal", cluster.home], capture_output=True, check=False)
    return int(du.stdout.split()[0])


@contextmanager
def awaiting_deletion(cluster: Fixture) -> Iterator[None]:
    """Servers delete in the background. The next run needs the disk space, and must not be disturbed."""
    limit = stored_mib(cluster) + LEFTOVER_MIB
    yield
    until("the deletion of a run's data", lambda: stored_mib(cluster) < limit)


def publish_natively(quipu: Fixture, partitions: int, options: list[str], seconds: int) -> Figures:
    topic = str(uuid.uuid4())

    def generate() -> Work:
        sizes = [f"--record-bytes={RECORD_BYTES}", "--warmup=0s", f"--duration={seconds}s"]
        result = quipu.query("bench", f"--topic={topic}", *sizes, *options)
        assert result["failed"] == 0, result
        return Work(result["acked"], result["seconds"])

    with awaiting_deletion(quipu):
        quipu.create_topic(topic, partitions)
        figures = observe(quipu, generate)
        quipu.quipu("topic", "delete", topic, "--yes")
    return figures


def read_natively(quipu: Fixture, backlog: Callable[[], str], records: int, seconds: int) -> Figures:
    command = f"quipu sub {backlog()} --from=start --count={records} --no-decode --output=raw >/dev/null"

    def read_once(_remaining: float) -> Work:
        began = time.monotonic()
        quipu.run(["sh", "-c", command])
        return Work(records, time.monotonic() - began)

    return observe(quipu, lambda: repeat(seconds, read_once))


def native_side(quipu: Fixture, partitions: int) -> Side:
    return Side("Quipu", True, {"quipu bench": partial(publish_natively, quipu, partitions, [])})


class Kafka(ApacheKafka):
    """Its tools also generate the load on Quipu, through the Kafka port."""

    name = f"Kafka {KAFKA}"

    def __init__(self):
        super().__init__(create_topics=False)
        install.require("kcat", "-V")
        self.java = [*optimized(self.java), "-Xms1g"]
        self.settings |= {"min.insync.replicas": 2, "authorizer.class.name": "", "group.initial.rebalance.delay.ms": 0}
        # By default, the files of a topic are deleted a minute later, which would be during another run.
        self.settings |= {"log.segment.delete.delay.ms": 100, "log.initial.task.delay.ms": 1000}

    def start_nodes(self) -> None:
        super().start_nodes()
        # Without a file of payloads, the producer spends its time generating random bytes.
        payloads = (base64.b64encode(os.urandom(RECORD_BYTES))[:RECORD_BYTES] for _ in range(10_000))
        (self.home / "payloads").write_bytes(b"\n".join(payloads))
        self.tools = self.start([*self.java, "-XX:+UseParallelGC", FILES / "KafkaTools.java"])

    def tool(self, command: str) -> str:
        (self.home / "next").write_text(command)
        request = (self.home / "next").rename(self.home / "request")
        until(command, lambda: self.tools.assert_running() or not request.exists())
        return (self.home / "response").read_text()

    def new_topic(self, cluster: Fixture, options: str = "") -> str:
        topic = str(uuid.uuid4())
        target = f"--bootstrap-server {cluster.servers} --topic {topic}"
        self.tool(f"TopicCommand {target} --create --partitions 12 --replication-factor 3 {options}")
        quiesce()
        # This waits for the leaders.
        self.tool(f"GetOffsetShell {target}")
        return topic

    @contextmanager
    def temporary_topic(self, cluster: Fixture, options: str = "") -> Iterator[str]:
        with awaiting_deletion(cluster):
            topic = self.new_topic(cluster, options)
            yield topic
            self.tool(f"TopicCommand --bootstrap-server {cluster.servers} --topic {topic} --delete")

    def run_producer(self, cluster: Fixture, topic: str, options: str, properties: str) -> str:
        target = f"--bootstrap-server {cluster.servers} --topic {topic} --payload-file payloads"
        return self.tool(f"ProducerPerformance {target} {options} --command-property acks=all {properties}")

    def produce(self, cluster: Fixture, topic: str, properties: str, records: int) -> Work:
        output = self.run_producer(cluster, topic, f"--num-records {records} --throughput -1", properties)
        acknowledged, rate = parse(r"^(\d+) records sent, ([\d.]+) records/sec.* 99th", output)
        assert acknowledged == records, f"expected {records} records:\n{output}"
        return Work(records, records / rate)

    def consume(self, cluster: Fixture, topic: str, records: int) -> Work:
        # The tool's own names for groups can repeat, and a known group would start at the end.
        target = f"--bootstrap-server {cluster.servers} --topic {topic} --group {uuid.uuid4()}"
        output = self.tool(f"ConsumerPerformance {target} --num-records {records} --timeout 60000")
        # The last column excludes the time to join the group.
        received, rate = parse(r", (\d+), [\d.]+, \d+, \d+, [\d.]+, ([\d.]+)$", output)
        assert received == records, f"expected {records} records:\n{output}"
        return Work(records, records / rate)

    def publishing(self, cluster: Fixture, properties: str, topic_options: str = "") -> dict[str, Run]:
        sizer = Sizer()

        def run(seconds: int) -> Figures:
            with self.temporary_topic(cluster, topic_options) as topic:
                send = partial(self.produce, cluster, topic, properties)
                return observe(cluster, lambda: sizer.send_for(seconds, send))

        return {"ProducerPerformance": run}

    def publishing_sides(self, quipu: Fixture, properties: str) -> list[Side]:
        return [
            Side("Quipu", True, self.publishing(quipu, properties)),
            Side(self.name, False, self.publishing(self, properties)),
            Side(self.name, True, self.publishing(self, properties, "--config flush.messages=1")),
        ]

    def backlog(self, cluster: Fixture, records: int) -> Callable[[], str]:
        """A function that returns a topic with these records. Only its first call produces them."""

        @cache
        def filled_topic() -> str:
            topic = self.new_topic(cluster)
            self.produce(cluster, topic, LARGE_BATCHES, records)
            return topic

        return filled_topic

    def reading(self, cluster: Fixture, backlog: Callable[[], str], records: int) -> dict[str, Run]:
        def run(seconds: int) -> Figures:
            topic = backlog()
            return observe(cluster, lambda: repeat(seconds, lambda _: self.consume(cluster, topic, records)))

        return {"ConsumerPerformance": run}

    def reading_sides(self, quipu: Fixture, records: int) -> list[Side]:
        ours, theirs = self.backlog(quipu, records), self.backlog(self, records)
        return [
            Side("Quipu", None, self.reading(quipu, ours, records)),
            Side(self.name, None, self.reading(self, theirs, records)),
            Side("Quipu's native port", None, {"quipu sub": partial(read_natively, quipu, ours, records)}),
        ]

    def throughput_loads(self, quipu: Fixture, backlog: int) -> list[Load]:
        natively = partial(publish_natively, quipu, 12, [f"--batch-bytes={LARGE_BATCH_BYTES}"])
        native = Side("Quipu's native port", True, {"quipu bench": natively})
        return [
            Load("defaults", "Writing with the producer's defaults", self.publishing_sides(quipu, "")),
            Load("large-batches", "Writing batches of 128 KiB", [*self.publishing_sides(quipu, LARGE_BATCHES), native]),
            Load("reading", "Reading a backlog", self.reading_sides(quipu, backlog)),
        ]

    def latencies(self, cluster: Fixture, rate: int, properties: str, seconds: int) -> Figures:
        # The records of the first second wait for the producer's connections, and do not count.
        options = f"--throughput {rate} --warmup-records {rate} --num-records {rate * (1 + seconds)}"
        with self.temporary_topic(cluster) as topic:
            output = self.run_producer(cluster, topic, options, properties)

        totals = r"^(\d+) steady state records sent, ([\d.]+) records/sec"
        percentiles = r"(\d+) ms 50th, \d+ ms 95th, (\d+) ms 99th, (\d+) ms 99.9th"
        acknowledged, achieved, p50, p99, p999 = parse(f"{totals}.* {percentiles}", output)
        assert acknowledged == rate * seconds, f"expected {rate * seconds} records:\n{output}"
        return {"rate": achieved, "p50": p50, "p99": p99, "p99.9": p999}

    def latency_loads(self, quipu: Fixture, highest_rate: int) -> list[Load]:
        def load(title: str, rate: int, properties: str) -> Load:
            ours = Side("Quipu", True, {"ProducerPerformance": partial(self.latencies, quipu, rate, properties)})
            theirs = Side(self.name, False, {"ProducerPerformance": partial(self.latencies, self, rate, properties)})
            return Load("latency", title, [ours, theirs], rate)

        return [
            load("A lone record", LONE_RATE, "linger.ms=0"),
            load("A quarter of Quipu's highest rate", highest_rate // 4, LARGE_BATCHES),
            load("Half of Quipu's highest rate", highest_rate // 2, LARGE_BATCHES),
        ]


class Nats(Fixture):
    """JetStream, with a stream for each partition."""

    def __init__(self, flushes: bool):
        def build(directory: Path) -> None:
            for program in (f"nats-server/v2@v{NATS}", f"natscli/nats@v{NATS_CLI}"):
                install.require("env", f"GOBIN={directory}", "go", "install", f"github.com/nats-io/{program}")

        self.binaries = install.cached(f"nats-{NATS}-{NATS_CLI}", [], build)
        self.flushes = flushes

    def start_nodes(self) -> None:
        self.addresses = {f"n{it}": self.reserve_address() for it in NODES}
        routes = {name: f"nats://{self.reserve_address()}" for name in self.addresses}
        for number, (name, address) in zip(NODES, self.addresses.items()):
            jetstream = {"store_dir": name, "sync_interval": "always" if self.flushes else "2m"}
            settings = {"server_name": name, "listen": address, "jetstream": jetstream}
            (self.home / f"{name}.conf").write_text(json.dumps(settings))
            cluster = ["--cluster_name=bench", f"--cluster={routes[name]}", f"--routes={','.join(routes.values())}"]
            command = [self.binaries / "nats-server", f"--config={name}.conf", *cluster]
            self.nodes[number] = Process(command, self.home, self.environment)

        self.add_script("nats", [self.binaries / "nats", "--timeout=60s"])
        self.environment["NATS_URL"] = self.addresses["n1"]
        probe = [self.binaries / "nats", *"stream add probe --subjects=probe --replicas=3 --defaults".split()]
        until("a stream with three replicas", lambda: self.start(probe).child.wait() == 0)
        (self.home / "payload").write_bytes(base64.b64encode(os.urandom(RECORD_BYTES))[:RECORD_BYTES])

    def api(self, subject: str, **request) -> dict:
        lines = self.run(["nats", "request", "--raw", f"$JS.API.{subject}", json.dumps(request)])
        response = json.loads("".join(lines))
        assert "error" not in response, response
        return response

    def create_stream(self) -> tuple[str, str]:
        """Returns its name, and the address of its leader."""
        name = uuid.uuid4().hex[:8]
        stream = self.api(f"STREAM.CREATE.{name}", name=name, storage="file", num_replicas=3, allow_batched=True)
        return name, self.addresses[stream["cluster"]["leader"]]

    def send(self, leaders: dict[str, str], command: str, records: int) -> Work:
        """`nats bench` publishes to one stream, so each stream has a process, which connects to its leader."""
        share = records // len(leaders)
        generators = []
        for name, leader in leaders.items():
            options = f"--server={leader} --stream={name} --msgs={share} --payload=payload --no-progress"
            generators.append(self.start(f"{command} {name} {options}".split()))

        rates = [parse(r"stats: ([\d,]+) msgs/sec", "\n".join(it.finish()))[0] for it in generators]
        self.programs = [it for it in self.programs if it not in generators]
        # The run lasts until the slowest generator has finished.
        return Work(share * len(leaders), share / min(rates))

    def publish(self, streams: int, command: str, sizer: Sizer, seconds: int) -> Figures:
        with awaiting_deletion(self):
            leaders = dict(self.create_stream() for _ in range(streams))
            figures = observe(self, lambda: sizer.send_for(seconds, partial(self.send, leaders, command)))

            share = round(figures["rate"] * figures["seconds"] / streams)
            for name in leaders:
                state = self.api(f"STREAM.INFO.{name}")["state"]
                assert state["messages"] == share, f"sent {share}, but {state}"
                assert state["bytes"] >= share * RECORD_BYTES, f"sent {share}, but {state}"
                self.api(f"STREAM.DELETE.{name}")
        return figures

    def side(self, streams: int) -> Side:
        modes = ("fast --batch=500 --max-outstanding-acks=3", "async --batch=500", "async --batch=4000")
        commands = [f"nats bench js pub {it}" for it in modes]
        return Side(f"NATS {NATS}", self.flushes, {it: partial(self.publish, streams, it, Sizer()) for it in commands})


class RabbitMq(Fixture):
    """A quorum queue and a producer for each partition. The producers connect to the leader."""

    def start_nodes(self) -> None:
        self.java = ["java", "-XX:+UseParallelGC", "-cp", install.jars(FILES / "pom.xml", "perf-test")]
        self.address = start_rabbitmq(self)

    def control(self, command: str) -> list[str]:
        return self.run(["rabbitmqctl", "--node=r1@localhost", "--silent", *command.split()])

    def publish(self, queues: int, variant: str, seconds: int) -> Figures:
        self.control("add_vhost bench")
        self.control("set_permissions --vhost=bench guest .* .* .*")
        quiesce()

        # The first seconds warm the generator's JVM, and do not count.
        warm_seconds = min(10, 2 * seconds)
        command = f"""com.rabbitmq.perf.{variant} --uri=amqp://{self.address}/bench --time={warm_seconds + seconds + 1}
            --quorum-queue --queue-pattern=q%d --queue-pattern-from=1 --queue-pattern-to={queues}
            --producers={queues} --consumers=0 --size={RECORD_BYTES}"""
        lines = self.run([*self.java, *command.split()])
        intervals = [parse(r"confirmed: ([\d.]+) msg/s, nacked: 0 msg/s", it)[0] for it in lines if "sent:" in it]
        assert len(intervals) > warm_seconds and "test stopped (Reached time limit)" in lines, lines

        replicas = [it.count("@") for it in self.control("list_queues --vhost=bench online")]
        assert replicas == [3] * queues, f"the queues have {replicas} replicas"
        self.control("delete_vhost bench")
        return {"rate": mean(intervals[warm_seconds:]), "seconds": len(intervals) - warm_seconds}

    def side(self, queues: int) -> Side:
        commands = [f"PerfTest --confirm={in_flight}" for in_flight in (200, 2000)]
        return Side(f"RabbitMQ {RABBITMQ}", True, {it: partial(self.publish, queues, it) for it in commands})


def has_settled(rates: list[float]) -> bool:
    """Whether, three times in a row, the last quarter of the passes was at most 2 % faster than the one before."""
    for end in range(len(rates) - 2, len(rates) + 1):
        window = max(6, end // 4)
        if end < 2 * window:
            return False
        last = geometric_mean(rates[end - window : end])
        before = geometric_mean(rates[end - 2 * window : end - window])
        if last > 1.02 * before:
            return False
    return True


def warm_jvm(runs: list[Run], args) -> bool:
    """Repeats short runs until the peer stops getting faster. Returns False if the time runs out first."""
    deadline = time.monotonic() + 60 * args.warm_minutes
    rates = []
    while not has_settled(rates) and time.monotonic() < deadline:
        rates.append(geometric_mean([run(args.trial_seconds)["rate"] for run in runs]))
        progress(f"warm-up pass {len(rates)}: {rates[-1]:,.0f} records/s")
    return has_settled(rates)


def progress(text: str) -> None:
    print(time.strftime("%T"), text, flush=True)


def label(side: Side) -> str:
    if side.flushes is None:
        return side.system
    return f"{side.system}, {'flushing' if side.flushes else 'not flushing'}"


def fastest_variant(side: Side, args) -> str:
    """The trials also warm the side. Only the last trial of each variant counts."""
    rates = dict.fromkeys(side.variants, 0.0)
    for name in turns(args.trials, side.variants):
        rates[name] = side.variants[name](args.trial_seconds)["rate"]
        progress(f"  trial of {label(side)}, with {name}: {rates[name]:,.0f} records/s")
    return max(rates, key=rates.get)


def measure(load: Load, args, results: Results) -> None:
    progress(load.title)
    sides = {label(it): it for it in load.sides}
    generators = {name: fastest_variant(side, args) for name, side in sides.items()}

    results.add_load(load.name, load.title, load.offered)
    for name, side in sides.items():
        results.add_side(name, side.system, generators[name])
    for name in turns(args.rounds, sides):
        figures = sides[name].variants[generators[name]](args.seconds)
        progress(f"  {name}: {describe(figures)}")
        results.add_run(name, figures)


def measure_selected(loads: list[Load], args, results: Results) -> None:
    for load in loads:
        if load.name in args.only:
            measure(load, args, results)


@contextmanager
def running(cluster: Fixture) -> Iterator[Fixture]:
    """Prints the output of its programs if the block fails."""
    with cluster:
        try:
            yield cluster
        except Exception:
            print(cluster.output())
            raise


def new_quipu() -> Fixture:
    quipu = cluster_of(QUIPU)
    quipu.settings.append("kafka.group-initial-delay=0s")
    # The files of a deleted topic are removed at the next checkpoint, which by default is a minute later.
    quipu.settings.append("storage.checkpoint-interval=5s")
    return quipu


def against_kafka(args, results: Results) -> None:
    with running(Kafka()) as kafka, running(new_quipu()) as quipu:
        loads = kafka.throughput_loads(quipu, args.backlog)
        its_sides = [side for load in loads for side in load.sides if side.system == kafka.name]
        if not warm_jvm([run for side in its_sides for run in side.variants.values()], args):
            results.add_note(f"KAFKA WAS NOT WARM after {args.warm_minutes} minutes; raise --warm-minutes.")

        measure_selected(loads, args, results)
        if "latency" in args.only:
            highest_rate = args.highest_rate or round(results.rate_of_quipu("large-batches"))
            measure_selected(kafka.latency_loads(quipu, highest_rate), args, results)


def partitioned_loads(peer: str, quipu: Fixture, clusters: list) -> list[Load]:
    loads = []
    for name, (title, partitions) in PARTITIONED_LOADS.items():
        sides = [native_side(quipu, partitions), *(it.side(partitions) for it in clusters)]
        loads.append(Load(name, f"Writing to {title}, against {peer}", sides))
    return loads


def against_nats(args, results: Results) -> None:
    with running(Nats(flushes=False)) as plain, running(Nats(flushes=True)) as flushing, running(new_quipu()) as quipu:
        measure_selected(partitioned_loads("NATS", quipu, [plain, flushing]), args, results)


def against_rabbitmq(args, results: Results) -> None:
    with running(RabbitMq()) as rabbitmq, running(new_quipu()) as quipu:
        measure_selected(partitioned_loads("RabbitMQ", quipu, [rabbitmq]), args, results)


class Peer(NamedTuple):
    compare: Callable[[argparse.Namespace, Results], None]
    loads: tuple[str, ...]


PEERS = {
    "kafka": Peer(against_kafka, KAFKA_LOADS),
    "nats": Peer(against_nats, tuple(PARTITIONED_LOADS)),
    "rabbitmq": Peer(against_rabbitmq, tuple(PARTITIONED_LOADS)),
}


def conditions(args) -> list[str]:
    commit = install.require("git", "describe", "--always", "--dirty", cwd=ROOT).strip()
    file_system = install.require("df", "--output=fstype", tempfile.gettempdir()).split()[-1]
    return [
        f"Median and range of {args.rounds} rounds of {args.seconds} s.",
        "Three nodes each, and records of 1 KiB. A system that flushes does so before it acknowledges.",
        f"Checkout {commit}, {os.cpu_count()} cores, {file_system}, load average {os.getloadavg()[0]:.1f} at the start.",
    ]


def parse_arguments() -> argparse.Namespace:
    loads = [*KAFKA_LOADS, *PARTITIONED_LOADS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("peers", nargs="*", default=list(PEERS), help="all by default")
    parser.add_argument("--only", nargs="+", choices=loads, default=loads, metavar="LOAD", help=", ".join(loads))
    parser.add_argument("--rounds", type=int, default=3, help="measured runs of each system under each load (3)")
    parser.add_argument("--seconds", type=int, default=60, help="the duration of a measured run (60)")
    parser.add_argument("--trials", type=int, default=2, help="runs of each variant before the rounds (2)")
    parser.add_argument("--trial-seconds", type=int, default=3, help="the duration of a trial or a warm-up run (3)")
    parser.add_argument("--backlog", type=int, default=1_000_000, help="records that are read repeatedly (1000000)")
    parser.add_argument("--warm-minutes", type=int, default=30, help="the time limit of Kafka's warm-up (30)")
    parser.add_argument("--highest-rate", type=int, help="Quipu's records/s, for latency (those of large-batches)")
    parser.add_argument("--smoke", action="store_true", help="use the smallest sizes, to test this program")
    if parser.parse_args().smoke:
        parser.set_defaults(rounds=1, seconds=2, trials=1, trial_seconds=1, backlog=50_000, warm_minutes=0)

    args = parser.parse_args()
    if not set(args.peers) <= set(PEERS):
        parser.error(f"choose from {', '.join(PEERS)}")
    if "latency" in args.only and "large-batches" not in args.only and not args.highest_rate:
        parser.error("latency needs Quipu's highest rate; add the load large-batches, or --highest-rate")
    args.peers = [it for it in args.peers if set(PEERS[it].loads) & set(args.only)]
    return args


def main() -> int:
    args = parse_arguments()
    # A run lasts longer than planned if its system is slower than in the short trials.
    node.WAIT += 3 * args.seconds

    directory = ROOT / "benches/results" / time.strftime("%Y-%m-%d-%H%M%S")
    results = Results(directory, {"binary": str(QUIPU), **vars(args)}, conditions(args))
    if args.smoke:
        results.add_note("THIS IS A SMOKE TEST. Its figures mean nothing.")
    print(f"the results are in {directory}", flush=True)

    outcome = Outcome("the benchmark")
    incomplete = list(args.peers)
    for name in args.peers:
        with outcome.test(name):
            PEERS[name].compare(args, results)
            incomplete.remove(name)
    if incomplete:
        results.add_note(f"FAILED OR SKIPPED: {', '.join(incomplete)}.")

    if results.measured_loads():
        print(f"\n{results.text()}", flush=True)
        with outcome.attempt("the charts"):
            # If this fails here, the charts count as not run, and not as failed.
            install.packages(FILES / "requirements.txt")
            subprocess.run([sys.executable, FILES / "chart.py", directory], check=True)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
