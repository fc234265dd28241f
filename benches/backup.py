#!/usr/bin/env python3
"""Measures backup and restore on three nodes with default settings, with a directory as the target.

    cargo xtask setup --release && cargo build --release
    QUIPU_BIN=… python3 benches/backup.py [pause] [speed] [small]

A backup is compared with a flushed copy of its files, and a restore with three such copies, one for
each replica. All sources were written just before. TMPDIR needs eight times the largest size.

Backups are encrypted with the key of the tests. By default each node sends at most 100 MiB/s to a
backup; `--set limits.catch-up-rate=4GiB` lifts that limit.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/kafka"))
from cluster import NODES, Cluster
from node import QUIPU, until
from queues import cluster_of, report

MIB = 1 << 20
SMALL_PARTITIONS = 1500


def cluster_with(args) -> Cluster:
    cluster = cluster_of(QUIPU)
    cluster.settings += args.set
    return cluster


def count(cluster: Cluster) -> int:
    return sum(it["high_watermark"] or 0 for it in cluster.query("topic", "describe", "load")["partitions"])


def start_load(cluster: Cluster, rate: int, records: int):
    """Starts a producer of random records of 1 KiB, and waits until that many are stored."""
    cluster.quipu("topic", "create", "load", "--partitions=12")
    load = cluster.start(["quipu", "bench", "--topic=load", f"--rate={rate}", "--duration=1h"])
    until("the records", lambda: load.assert_running() or count(cluster) >= records)
    return load


def pause(args, partitions: int) -> None:
    with cluster_with(args) as cluster:
        for first in range(12, partitions, 1000):
            cluster.quipu("topic", "create", f"idle-{first}", f"--partitions={min(1000, partitions - first)}")
        cluster.wait_healthy()
        start_load(cluster, rate=1000, records=3000)
        pauses = [cluster.query("backup", "create", "saved")["pause_ms"] for _ in range(args.rounds)]
        report(f"pause with {partitions:,} partitions, 12 of them with 1,000 records/s in total (ms)", pauses, 1)


def measure(cluster: Cluster, *arguments: object) -> tuple[float, float, str]:
    """The seconds, the peak memory in MiB and the output of a `quipu backup` command."""
    os.sync()
    begun, command = time.monotonic(), cluster.start(["quipu", "backup", *arguments, "-o", "json"])
    _, status, usage = os.wait4(command.child.pid, 0)
    assert status == 0, command.output()
    return time.monotonic() - begun, usage.ru_maxrss / 1024, command.read("out")


def copy(source: Path, copies: int) -> float:
    targets = [source.with_name(f"copy-{it}") for it in range(copies)]
    os.sync()
    begun = time.monotonic()
    for target in targets:
        subprocess.run(["cp", "-r", "--reflink=never", source, target], check=True)
    os.sync()
    seconds = time.monotonic() - begun
    for target in targets:
        shutil.rmtree(target)
    return seconds


def speed(args, mib: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        saved = Path(directory) / "saved"
        with cluster_with(args) as cluster:
            start_load(cluster, rate=0, records=mib * 1024).kill()
            created = measure(cluster, "create", saved)
        assert any(saved.rglob("*.log.*.enc")), "the backup is not encrypted"
        with cluster_with(args) as cluster:
            # The count below would include an offset gap.
            restored = measure(cluster, "restore", saved, "--yes", "--offset-gap=0")
            until("the restored records", lambda: count(cluster) >= mib * 1024)
        size = json.loads(created[2])["bytes"] / MIB
        for name, (seconds, memory, _), copies in [("backup", created, 1), ("restore", restored, len(NODES))]:
            plain = copy(saved, copies)
            rates = f"{size / seconds:,.0f} MiB/s, plain copy {size / plain:,.0f} MiB/s, ratio {plain / seconds:.2f}"
            print(f"{name} of {size:,.0f} MiB: {rates}, peak memory {memory:.0f} MiB", flush=True)


def small(args, topics: int) -> None:
    """Restores 1,500 partitions with 20 small events each."""
    names = [f"small-{it}" for it in range(topics)]
    partitions = SMALL_PARTITIONS // topics
    with tempfile.TemporaryDirectory() as directory:
        saved = Path(directory) / "saved"
        with cluster_with(args) as cluster:
            for name in names:
                cluster.create_topic(name, partitions)
                for index in range(partitions):
                    cluster.quipu("pub", name, f"--partition={index}", stdin="event\n" * 20)
            created, _, _ = measure(cluster, "create", saved)
        with cluster_with(args) as cluster:
            restored, memory, _ = measure(cluster, "restore", saved, "--yes")
            assert len(cluster.events(names[-1])) == 20 * partitions
    times = f"backup {created:.1f} s, restore {restored:.1f} s (aim 15 s), peak memory {memory:.0f} MiB"
    print(f"{topics * partitions:,} small partitions in {topics:,} topics: {times}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=["pause", "speed", "small"])
    parser.add_argument("--partitions", type=int, nargs="+", default=[12, 10_000])
    parser.add_argument("--mib", type=int, nargs="+", default=[800, 2000], help="the sizes of the data")
    parser.add_argument("--topics", type=int, nargs="+", default=[3, 500], help="the topics of the small partitions")
    parser.add_argument("--rounds", type=int, default=7, help="backups for each pause")
    parser.add_argument("--set", action="append", default=[], help="a setting, such as limits.catch-up-rate=1GiB")
    args = parser.parse_args()
    parts = {"pause": (pause, args.partitions), "speed": (speed, args.mib), "small": (small, args.topics)}
    if not set(args.parts) <= set(parts):
        parser.error("the parts are pause, speed and small")
    for run, sizes in map(parts.get, args.parts):
        for size in sizes:
            run(args, size)


if __name__ == "__main__":
    main()
