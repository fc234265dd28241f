#!/usr/bin/env python3
"""Compares the throughput of Quipu with Kafka, NATS and RabbitMQ, each under its vendor's load generator.

    cargo xtask bench [kafka] [nats] [nats-flushing] [rabbitmq]

Each system has three nodes, and records have 1 KiB. The binary is QUIPU_BIN, and the data is stored in
TMPDIR. The exit code is 1 if a run failed, and 3 if a peer could not be installed.
docs/benchmarks.md describes the method.
"""

import argparse
import base64
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import geometric_mean, mean, median
from typing import Callable, Iterator, NamedTuple

from queues import RABBITMQ, cluster_of, start_rabbitmq, turns
from transactions import optimized

# `queues` has put tests/kafka on the path.
import install
from cluster import NODES
from foreign_apache import ApacheKafka
from foreign_build import KAFKA
from node import QUIPU, ROOT, Fixture, until
from suite_outcome import Outcome

FILES = ROOT / "benches/versus"
NATS = "2.15.3"
NATS_CLI = "0.5.0"
RECORD_BYTES = 1024

# One run of a generator, which returns records per second.
Run = Callable[[], float]


class Load(NamedTuple):
    """One row of the report. `variants` are the settings of the peer's generator; the fastest one counts."""

    peer: str
    name: str
    quipu: Run
    variants: dict[str, Run]
    peer_flushes: bool


def parse(pattern: str, output: str) -> list[float]:
    """The numbers that the groups of the pattern match."""
    found = re.search(pattern, output, re.MULTILINE)
    assert found, f"expected {pattern} in the generator's output:\n{output}"
    return [float(it.replace(",", "")) for it in found.groups()]


def lasting(seconds: int, send: Callable[[int], float]) -> Run:
    """Adapts a generator that takes a number of records. Each run is sized by the rate of the previous one."""
    rate = 2000.0

    def run() -> float:
        nonlocal rate
        rate = send(round(rate * seconds))
        return rate

    return run


def quiesce() -> None:
    """Lets the servers delete the data of the previous run, and the kernel write the rest."""
    time.sleep(2)
    os.sync()


def quipu_bench(quipu: Fixture, partitions: int, seconds: int) -> float:
    quiesce()
    options = [f"--partitions={partitions}", f"--record-bytes={RECORD_BYTES}", "--warmup=2s", f"--duration={seconds}s"]
    result = quipu.query("bench", *options)
    assert result["failed"] == 0, result
    return result["records_per_second"]


class Kafka(ApacheKafka):
    """Its tools also generate the load on Quipu, through the Kafka port."""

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

    @contextmanager
    def topic(self, cluster: Fixture, options: str = "") -> Iterator[str]:
        """Yields the options that direct a tool to a new topic."""
        topic = f"--bootstrap-server {cluster.servers} --topic {uuid.uuid4()}"
        self.tool(f"TopicCommand {topic} --create --partitions 12 --replication-factor 3 {options}")
        quiesce()
        # This waits for the leaders.
        self.tool(f"GetOffsetShell {topic}")
        yield topic
        self.tool(f"TopicCommand {topic} --delete")

    def produce(self, topic: str, properties: str, records: int) -> float:
        options = f"--num-records {records} --payload-file payloads --throughput -1"
        output = self.tool(f"ProducerPerformance {topic} {options} --command-property acks=all {properties}")
        acknowledged, rate = parse(r"^(\d+) records sent, ([\d.]+) records/sec.* 99th", output)
        assert acknowledged == records, f"expected {records} records:\n{output}"
        return rate

    def publish(self, cluster: Fixture, topic_options: str, properties: str, records: int) -> float:
        with self.topic(cluster, topic_options) as topic:
            return self.produce(topic, properties, records)

    def read(self, cluster: Fixture, records: int) -> float:
        with self.topic(cluster) as topic:
            self.produce(topic, "batch.size=131072", records)
            quiesce()
            output = self.tool(f"ConsumerPerformance {topic} --num-records {records} --timeout 60000")

        # The last column excludes the time to join the group.
        received, rate = parse(r", (\d+), [\d.]+, \d+, \d+, [\d.]+, ([\d.]+)$", output)
        assert received == records, f"expected {records} records:\n{output}"
        return rate

    def loads(self, quipu: Fixture, args) -> Iterator[Load]:
        peer = f"Kafka {KAFKA}"
        for topic_options in ("", "--config flush.messages=1"):
            for name, properties in {"the producer's defaults": "", "batches of 128 KiB": "batch.size=131072"}.items():
                ours = lasting(args.seconds, partial(self.publish, quipu, "", properties))
                theirs = lasting(args.seconds, partial(self.publish, self, topic_options, properties))
                yield Load(peer, name, ours, {"ProducerPerformance": theirs}, peer_flushes=bool(topic_options))

        ours = partial(self.read, quipu, args.backlog)
        theirs = partial(self.read, self, args.backlog)
        yield Load(peer, "reading", ours, {"ConsumerPerformance": theirs}, peer_flushes=False)


class Nats(Fixture):
    """JetStream, with a stream for each partition."""

    def __init__(self, sync_interval: str):
        def build(directory: Path) -> None:
            for program in (f"nats-server/v2@v{NATS}", f"natscli/nats@v{NATS_CLI}"):
                install.require("env", f"GOBIN={directory}", "go", "install", f"github.com/nats-io/{program}")

        self.binaries = install.cached(f"nats-{NATS}-{NATS_CLI}", [], build)
        self.sync_interval = sync_interval

    def start_nodes(self) -> None:
        self.addresses = {f"n{it}": self.reserve_address() for it in NODES}
        routes = {name: f"nats://{self.reserve_address()}" for name in self.addresses}
        for name, address in self.addresses.items():
            jetstream = {"store_dir": name, "sync_interval": self.sync_interval}
            settings = {"server_name": name, "listen": address, "jetstream": jetstream}
            (self.home / f"{name}.conf").write_text(json.dumps(settings))
            cluster = ["--cluster_name=bench", f"--cluster={routes[name]}", f"--routes={','.join(routes.values())}"]
            self.start([self.binaries / "nats-server", f"--config={name}.conf", *cluster])

        self.add_script("nats", [self.binaries / "nats", "--timeout=60s"])
        self.environment["NATS_URL"] = self.addresses["n1"]
        probe = [self.binaries / "nats", *"stream add probe --subjects=probe --replicas=3 --defaults".split()]
        until("a stream with three replicas", lambda: self.start(probe).child.wait() == 0)
        (self.home / "payload").write_bytes(base64.b64encode(os.urandom(RECORD_BYTES))[:RECORD_BYTES])

    def api(self, subject: str, **request) -> dict:
        response = json.loads("".join(self.run(["nats", "request", "--raw", f"$JS.API.{subject}", json.dumps(request)])))
        assert "error" not in response, response
        return response

    def publish(self, streams: int, variant: str, records: int) -> float:
        """`nats bench` publishes to one stream, so each stream has a process, which connects to its leader."""
        share = records // streams
        commands = {}
        for _ in range(streams):
            name = uuid.uuid4().hex[:8]
            stream = self.api(f"STREAM.CREATE.{name}", name=name, storage="file", num_replicas=3, allow_batched=True)
            leader = self.addresses[stream["cluster"]["leader"]]
            options = f"--server={leader} --stream={name} --msgs={share} --payload=payload --no-progress"
            commands[name] = f"{variant} {name} {options}".split()

        quiesce()
        generators = [self.start(it) for it in commands.values()]
        rates = [parse(r"stats: ([\d,]+) msgs/sec", "\n".join(it.finish()))[0] for it in generators]
        self.programs = [it for it in self.programs if it not in generators]

        for name in commands:
            state = self.api(f"STREAM.INFO.{name}")["state"]
            assert state["messages"] == share and state["bytes"] >= share * RECORD_BYTES, f"sent {share}, but {state}"
            self.api(f"STREAM.DELETE.{name}")
        # The run lasts until the slowest generator has finished.
        return streams * min(rates)

    def loads(self, quipu: Fixture, args) -> Iterator[Load]:
        for name, streams in {"1 partition": 1, "12 partitions": 12}.items():
            modes = ("fast --batch=500 --max-outstanding-acks=3", "async --batch=500", "async --batch=4000")
            commands = [f"nats bench js pub {it}" for it in modes]
            variants = {it: lasting(args.seconds, partial(self.publish, streams, it)) for it in commands}
            ours = partial(quipu_bench, quipu, streams, args.seconds)
            yield Load(f"NATS {NATS}", name, ours, variants, peer_flushes=self.sync_interval == "always")


class RabbitMq(Fixture):
    """A quorum queue and a producer for each partition. The producers connect to the leader."""

    def start_nodes(self) -> None:
        self.java = ["java", "-XX:+UseParallelGC", "-cp", install.jars(FILES / "pom.xml", "perf-test")]
        self.address = start_rabbitmq(self)

    def control(self, command: str) -> list[str]:
        return self.run(["rabbitmqctl", "--node=r1@localhost", "--silent", *command.split()])

    def publish(self, queues: int, variant: str, seconds: int) -> float:
        self.control("add_vhost bench")
        self.control("set_permissions --vhost=bench guest .* .* .*")
        quiesce()

        # The first seconds warm the generator's JVM, and do not count.
        warm_seconds = 2 * seconds
        command = f"""com.rabbitmq.perf.{variant} --uri=amqp://{self.address}/bench --time={warm_seconds + seconds + 1}
            --quorum-queue --queue-pattern=q%d --queue-pattern-from=1 --queue-pattern-to={queues}
            --producers={queues} --consumers=0 --size={RECORD_BYTES}"""
        lines = self.run([*self.java, *command.split()])
        intervals = [parse(r"confirmed: ([\d.]+) msg/s, nacked: 0 msg/s", it)[0] for it in lines if "sent:" in it]
        assert len(intervals) > warm_seconds and "test stopped (Reached time limit)" in lines, lines

        replicas = [it.count("@") for it in self.control("list_queues --vhost=bench online")]
        assert replicas == [3] * queues, f"the queues have {replicas} replicas"
        self.control("delete_vhost bench")
        return mean(intervals[warm_seconds:])

    def loads(self, quipu: Fixture, args) -> Iterator[Load]:
        for name, queues in {"1 partition": 1, "12 partitions": 12}.items():
            commands = [f"PerfTest --confirm={in_flight}" for in_flight in (200, 2000)]
            variants = {it: partial(self.publish, queues, it, args.seconds) for it in commands}
            ours = partial(quipu_bench, quipu, queues, args.seconds)
            yield Load(f"RabbitMQ {RABBITMQ}", name, ours, variants, peer_flushes=True)


PEERS = {"kafka": Kafka, "nats": partial(Nats, "2m"), "nats-flushing": partial(Nats, "always"), "rabbitmq": RabbitMq}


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


def warm_jvm(loads: list[Load], minutes: int) -> bool:
    """Repeats the loads until the peer stops getting faster. Returns False if the time runs out first."""
    deadline = time.monotonic() + 60 * minutes
    rates = []
    while not has_settled(rates) and time.monotonic() < deadline:
        rates.append(geometric_mean([run() for load in loads for run in load.variants.values()]))
        print(f"warm-up pass {len(rates)}: {rates[-1]:,.0f} records/s", flush=True)
    return has_settled(rates)


def summary(rounds: list[float]) -> dict:
    assert min(rounds) > 0, "no record was acknowledged in a round"
    return {"median": median(rounds), "min": min(rounds), "max": max(rounds), "rounds": rounds}


def measure(load: Load, args) -> dict:
    """Warms both sides with trials, selects the peer's fastest variant, and runs the rounds in turns."""
    print(f"{load.peer}, {load.name}", flush=True)
    trials = dict.fromkeys(load.variants, 0.0)
    for _ in range(args.trials):
        load.quipu()
        trials = {name: run() for name, run in load.variants.items()}
    fastest = max(trials, key=trials.get)

    runs = {"quipu": load.quipu, "peer": load.variants[fastest]}
    rates = {side: [] for side in runs}
    for side in turns(args.rounds, runs):
        rates[side].append(runs[side]())

    peer = {"name": load.peer, "flushes": load.peer_flushes, "generator": fastest, "trials": trials}
    return {
        "load": load.name,
        "quipu": {"flushes": True} | summary(rates["quipu"]),
        "peer": peer | summary(rates["peer"]),
        "ratio": summary([ours / theirs for ours, theirs in zip(rates["quipu"], rates["peer"])]),
    }


def compare(peer: Fixture, args, rows: list[dict], notes: list[str]) -> None:
    quipu = cluster_of(QUIPU)
    quipu.settings.append("kafka.group-initial-delay=0s")
    with peer, quipu:
        try:
            loads = list(peer.loads(quipu, args))
            if isinstance(peer, Kafka) and not warm_jvm(loads, args.warm_minutes):
                notes.append(f"KAFKA WAS NOT WARM after {args.warm_minutes} minutes; raise --warm-minutes.")
            for load in loads:
                rows.append(measure(load, args))
        except Exception:
            print(quipu.output(), peer.output(), sep="\n")
            raise


def table(rows: list[dict]) -> str:
    def spread(figure: dict, digits: int = 0) -> str:
        return f"{figure['median']:,.{digits}f} ({figure['min']:,.{digits}f}–{figure['max']:,.{digits}f})"

    lines = [["Peer", "Load", "Flushes", "Quipu, records/s", "Peer, records/s", "Ratio", "The peer's generator"]]
    for row in rows:
        peer = row["peer"]
        flushes = "both" if peer["flushes"] else "only Quipu"
        figures = [spread(row["quipu"]), spread(peer), spread(row["ratio"], 2)]
        lines.append([peer["name"], row["load"], flushes, *figures, peer["generator"]])

    widths = [max(map(len, column)) for column in zip(*lines)]
    lines.insert(1, ["-" * it for it in widths])
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines)


def report(rows: list[dict], notes: list[str], args) -> None:
    text = "\n".join([table(rows), "", *notes, ""])
    directory = ROOT / "benches/results" / time.strftime("%Y-%m-%d-%H%M%S")
    print(f"\n{text}\nwriting table.md, results.json and chart.png to {directory}")

    directory.mkdir(parents=True)
    (directory / "table.md").write_text(text, encoding="utf-8")
    results = {"binary": str(QUIPU), "options": vars(args), "notes": notes, "rows": rows}
    (directory / "results.json").write_text(json.dumps(results, indent=2))

    python = install.python(FILES / "requirements.txt")
    subprocess.run([*python, FILES / "chart.py", "results.json", "chart.png"], cwd=directory, check=True)


def conditions(args) -> list[str]:
    commit = install.require("git", "describe", "--always", "--dirty", cwd=ROOT).strip()
    file_system = install.require("df", "--output=fstype", tempfile.gettempdir()).split()[-1]
    return [
        f"Median and range of {args.rounds} rounds of {args.seconds} s. A ratio is Quipu's rate divided by the peer's.",
        "Three nodes each, and records of 1 KiB. A side that flushes does so before it acknowledges.",
        f"Checkout {commit}, {os.cpu_count()} cores, {file_system}, load average {os.getloadavg()[0]:.1f} at the start.",
    ]


def exit_on_signals() -> None:
    """The servers have their own sessions, so only the `with` blocks stop them. No second signal may prevent that."""
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

    def unwind(number: int, _frame) -> None:
        for it in signals:
            signal.signal(it, signal.SIG_IGN)
        sys.exit(128 + number)

    for it in signals:
        signal.signal(it, unwind)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("peers", nargs="*", default=list(PEERS), help="all by default")
    parser.add_argument("--rounds", type=int, default=5, help="measured runs of each load (5)")
    parser.add_argument("--trials", type=int, default=3, help="runs of each variant before the rounds (3)")
    parser.add_argument("--seconds", type=int, default=5, help="the duration of a run, at most 30 (5)")
    parser.add_argument("--backlog", type=int, default=1_000_000, help="records for a run that reads (1000000)")
    parser.add_argument("--warm-minutes", type=int, default=30, help="the time limit of Kafka's warm-up (30)")
    parser.add_argument("--smoke", action="store_true", help="use the smallest sizes, to test this program")
    if parser.parse_args().smoke:
        parser.set_defaults(rounds=1, trials=1, seconds=2, backlog=10_000, warm_minutes=0)
    args = parser.parse_args()
    if not set(args.peers) <= set(PEERS):
        parser.error(f"choose from {', '.join(PEERS)}")

    exit_on_signals()
    outcome = Outcome("the benchmark")
    rows = []
    notes = conditions(args)
    incomplete = list(args.peers)
    for name in args.peers:
        with outcome.test(name):
            compare(PEERS[name](), args, rows, notes)
            incomplete.remove(name)

    if incomplete:
        notes.append(f"FAILED OR SKIPPED: {', '.join(incomplete)}.")
    if args.smoke:
        notes.append("THIS IS A SMOKE TEST. Its figures mean nothing.")
    if rows:
        with outcome.attempt("the report"):
            report(rows, notes, args)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
