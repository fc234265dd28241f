#!/usr/bin/env python3
"""Measures the latency of publishing, and the time of starts, on three nodes with default settings.

    cargo xtask setup --release && cargo build --release
    python3 benches/latency.py [--baseline OLDER_QUIPU] [load] [retention] [first_start] [restart]

Each round has a new cluster, and the rounds of the two builds alternate. Records have 1 KiB.
`restart` keeps its cluster for all rounds, and needs three times `--mib` and 8 GiB more in TMPDIR.
Each figure is a median, followed by the lowest and the highest.
"""

import json
import math
import os
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path
from typing import Callable

from queues import cluster_of, main, report, turns

# `queues` has put tests/kafka on the path.
import node
from cluster import NODES, Cluster

# So few records per second that each is alone.
LONE_RATE = 50
PERCENTILES = ("p50", "p99", "p999")
MANY_PARTITIONS = 10_000
PARTITIONS_PER_TOPIC = 1_000
RECORDS_PER_MIB = 1024
FILL_STEP_SECONDS = 10
# Long enough to fill the journals, and short enough to add little to the stored data.
SECONDS_BEFORE_KILL = 3

Figures = dict[str, float]


def rounds(args, measure: Callable[[Path], Figures]) -> None:
    """Reports each figure of each build, and the ratios within the rounds."""
    builds = {"": args.quipu} | ({", baseline": args.baseline} if args.baseline else {})
    values = defaultdict(lambda: defaultdict(list))
    for build in turns(args.rounds, builds):
        os.sync()
        for figure, value in measure(builds[build]).items():
            values[figure][build].append(value)

    for figure, of_builds in values.items():
        for build in builds:
            report(figure + build, of_builds[build], 2)
        if args.baseline:
            report("  ratio", [a / b for a, b in zip(*(of_builds[it] for it in builds))], 2)
    print(f"load: {os.getloadavg()[0]:.1f}", flush=True)


def bench(args, cluster: Cluster, *options: str) -> dict:
    """Both builds get the same generator."""
    command = [args.quipu, "bench", "--output=json", "--warmup=1s", f"--duration={args.seconds}s"]
    result = json.loads("".join(cluster.run([*command, *options])))
    assert result["failed"] == 0, result
    return result


def latencies(name: str, result: dict) -> Figures:
    if not result["has_kept_up"]:
        print(f"{name}: THE CLUSTER DID NOT KEEP UP, so its latencies are lower bounds")
    return {f"{name}, {it} (ms)": result["latency_ms"][it] for it in PERCENTILES}


def highest_rate(args) -> int:
    if args.highest_rate:
        return args.highest_rate
    with cluster_of(args.quipu) as cluster:
        rate = round(bench(args, cluster)["records_per_second"])
    print(f"the highest rate, in one run: {rate:,} records/s", flush=True)
    return rate


def load(args) -> None:
    """A lone record, and a quarter and a half of the highest rate, to 12 partitions."""
    highest = highest_rate(args)
    rates = {"a lone record": LONE_RATE, "a quarter": highest // 4, "a half": highest // 2}

    def measure(binary: Path) -> Figures:
        figures = {}
        with cluster_of(binary) as cluster:
            # Deleting the topic of one rate would disturb the next.
            cluster.create_topic("load", 12)
            for name, rate in rates.items():
                figures |= latencies(name, bench(args, cluster, "--topic=load", f"--rate={rate}"))
        return figures

    rounds(args, measure)


def retention(args) -> None:
    """A quarter of the highest rate to one partition, while retention deletes segments of 64 MiB."""
    rate = highest_rate(args) // 4
    settings = ["--config=segment-bytes=64MiB", "--config=retention-bytes=64MiB"]

    def measure(binary: Path) -> Figures:
        cluster = cluster_of(binary)
        cluster.settings += ["storage.retention-interval=1s"]
        with cluster:
            cluster.quipu("topic", "create", "short", "--partitions=1", *settings)
            return latencies("with deletions", bench(args, cluster, "--topic=short", f"--rate={rate}"))

    rounds(args, measure)


@contextmanager
def busy_disk():
    """Another process writes and flushes as fast as it can."""
    with tempfile.NamedTemporaryFile() as file:
        write = f"dd if=/dev/zero of={file.name} bs=16M count=16 conv=notrunc oflag=direct,dsync status=none"
        writer = subprocess.Popen(["sh", "-c", f"trap exit TERM; while {write}; do :; done"])
        try:
            yield
        finally:
            writer.terminate()
            writer.wait()


def first_start(args) -> None:
    """From the start of `quipu dev` in an empty directory until its first acknowledgement."""
    # The small journal files of the tests would make a start faster.
    node.SETTINGS.clear()

    def seconds_until_ack(binary: Path) -> float:
        node.QUIPU, began = binary, time.monotonic()
        with node.Node() as dev:
            dev.quipu("pub", "first", "event", "--create")
            return time.monotonic() - began

    def measure(binary: Path) -> Figures:
        idle = seconds_until_ack(binary)
        with busy_disk():
            return {"a first start (s)": idle, "a first start on a busy disk (s)": seconds_until_ack(binary)}

    rounds(args, measure)


def stored_records(cluster: Cluster) -> int:
    return sum(it["high_watermark"] for it in cluster.query("topic", "describe", "load")["partitions"])


def restart(args) -> None:
    """From the start of three nodes that were killed under load, until an acknowledgement and until they are healthy."""

    def with_partitions(cluster: Cluster) -> None:
        for number in range(MANY_PARTITIONS // PARTITIONS_PER_TOPIC):
            cluster.create_topic(f"many-{number}", PARTITIONS_PER_TOPIC)
            keyed = "\n".join(json.dumps({"key": str(it)}) for it in range(5 * PARTITIONS_PER_TOPIC))
            cluster.quipu("pub", f"many-{number}", "--key-field=key", stdin=keyed)

    def with_data(cluster: Cluster) -> None:
        while (missing := args.mib * RECORDS_PER_MIB - stored_records(cluster)) > 0:
            # A step at this rate sends at most the missing records.
            rate = math.ceil(missing / FILL_STEP_SECONDS)
            cluster.quipu("bench", "--topic=load", f"--rate={rate}", "--warmup=0s", f"--duration={FILL_STEP_SECONDS}s")

    for name, fill in {f"{MANY_PARTITIONS:,} partitions": with_partitions, f"{args.mib:,} MiB": with_data}.items():
        with cluster_of(args.quipu) as cluster:
            cluster.create_topic("load", 12)
            fill(cluster)
            acked, healthy = zip(*(kill_and_start(cluster) for _ in range(args.rounds)))
        report(f"a restart with {name}, until an acknowledgement (s)", acked, 2)
        report(f"a restart with {name}, until healthy (s)", healthy, 2)


def kill_and_start(cluster: Cluster) -> tuple[float, float]:
    generator = cluster.start(["quipu", "bench", "--topic=load", "--duration=1h"])
    time.sleep(SECONDS_BEFORE_KILL)
    generator.assert_running()
    for it in NODES:
        cluster.kill(it)
    cluster.kill_programs()

    began = time.monotonic()
    for it in NODES:
        cluster.start_node(it)
    node.until("an acknowledgement", lambda: cluster.start(["quipu", "pub", "load", "event"]).child.wait() == 0)
    acked = time.monotonic() - began
    cluster.wait_healthy()
    return acked, time.monotonic() - began


if __name__ == "__main__":
    main(__doc__, None, (load, retention, first_start, restart), {"seconds": 60, "mib": 10 << 10, "highest-rate": 0})
