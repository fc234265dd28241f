#!/usr/bin/env python3
"""Measures a group of 100 members with `group.protocol=consumer`, on three nodes of Quipu and of Apache Kafka.

    cargo xtask setup --release && cargo build --release && python3 benches/rebalances.py [--quipu BINARY]

One member joins, leaves or is killed. The other 99 are clients of franz-go in one process, which needs
little CPU. Each of 100 partitions gets a record every 200 ms. A pause is the longest time between two
reads in any partition, so 200 ms means none. `no change` shows the noise.

Both systems have the same session and heartbeat interval. Their rounds alternate, and only the measured
system gets records. Kafka runs without the optimizing compiler, which would occupy a core during so short
a run. Each figure is a median, followed by the lowest and the highest.
"""

import argparse
import os
import random
import time
from collections import defaultdict
from itertools import count, pairwise
from pathlib import Path
from typing import Callable

from queues import cluster_of, report

# `queues` has put tests/kafka on the path.
import groups
from clients import Program
from members import Group, Report, assert_single_owners, now
from node import ROOT, Fixture, Process

MEMBERS = 100
PERIOD = "200ms"


def cpu_seconds(processes: list[Process]) -> float:
    stats = [Path(f"/proc/{it.child.pid}/stat").read_text().rpartition(")")[2].split() for it in processes]
    return sum(int(it[11]) + int(it[12]) for it in stats) / os.sysconf("SC_CLK_TCK")


def figures(reports: list[Report], began: int, ended: int) -> dict[str, float]:
    """`reports` must include the last read of each partition before `began`, and the first after `ended`."""
    reads = defaultdict(list)
    for it in reports:
        if it.kind == "read":
            reads[it.partition].append(it)
    pairs = [(a, b) for its in reads.values() for a, b in pairwise(its) if b.time > began and a.time < ended]
    kept = [(a, b) for a, b in pairs if a.member == b.member]
    moved = [(a, b) for a, b in pairs if a.member != b.member]

    result = {"pause of the other members (ms)": max(b.time - a.time for a, b in kept) / 1000}
    if moved:
        result["moved partitions"] = len(moved)
        result["pause of the moved partitions (ms)"] = max(b.time - a.time for a, b in moved) / 1000
        result["until they are read again (ms)"] = max(b.time - began for _, b in moved) / 1000
    return result


class System:
    def __init__(self, name: str, cluster: Fixture, client: Program):
        self.name = name
        self.cluster = cluster
        self.client = client
        self.results: dict[str, list[float]] = defaultdict(list)
        # With the same seed, both systems get the same delays.
        self.delays = random.Random(1)
        self.group = Group(cluster, "bench", MEMBERS)
        self.others = self.group.join(client, MEMBERS - 1).process

        # The first reads and the first change are not measured.
        writer = self.start_writer()
        self.join()
        self.group.settle()
        self.leave()
        self.group.settle()
        writer.kill()

    def start_writer(self) -> Process:
        writer = self.cluster.start(self.client.command("tick", "bench", str(MEMBERS), PERIOD))
        time.sleep(1)
        self.group.settle()
        return writer

    def join(self) -> None:
        self.group.join(self.client)

    def leave(self) -> None:
        self.group.members[-1].leave()

    def kill(self) -> None:
        self.group.members[-1].kill()

    def observe(self, change: Callable[[], None]) -> tuple[int, int]:
        began = now()
        change()
        self.group.settle()
        # The next change must occur at a random point between two heartbeats.
        time.sleep(self.delays.uniform(0, groups.HEARTBEAT_MS / 1000))
        ended = now()
        # Otherwise, the pause that the next change causes would begin before `ended`.
        self.group.wait_for_reads()
        return began, ended

    def run_round(self) -> None:
        began = now()
        loads = {"members": [self.others], "nodes": list(self.cluster.nodes.values())}
        before = {name: cpu_seconds(it) for name, it in loads.items()}

        writer = self.start_writer()
        windows = [("no change", self.observe(lambda: time.sleep(1)))]
        windows += [(it.__name__, self.observe(it)) for it in (self.join, self.leave, self.join, self.kill)]
        writer.kill()

        seconds = (now() - began) / 1e6
        reports = self.group.reports(began)
        for change, window in windows:
            measured = figures(reports, *window)
            print(f"{self.name}, {change}: {[round(it) for it in measured.values()]}", flush=True)
            for name, value in measured.items():
                self.results[f"{change}: {name}"].append(value)
        for name, processes in loads.items():
            self.results[f"CPU of the {name} (% of a core)"].append(100 * (cpu_seconds(processes) - before[name]) / seconds)


def compare(systems: list[System], deadline: float) -> None:
    for rounds in count(1):
        began = time.monotonic()
        for system in systems if rounds % 2 else reversed(systems):
            system.run_round()
        duration = time.monotonic() - began
        if time.monotonic() + 1.1 * duration > deadline:
            break

    print(f"\n{rounds} rounds, each with two joins; load {os.getloadavg()[0]:.1f}")
    for figure in dict.fromkeys(figure for it in systems for figure in it.results):
        for system in systems:
            if figure in system.results:
                report(f"{figure}, {system.name}", system.results[figure])
    for system in systems:
        assert_single_owners(system.group.reports())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quipu", type=lambda it: Path(it).absolute(), default=ROOT / "target/release/quipu")
    parser.add_argument("--seconds", type=int, default=295, help="start no further round that would end later (295)")
    parser.add_argument("--kafka-heartbeat-ms", type=int, default=groups.HEARTBEAT_MS, help="Kafka's own default is 5000")
    args = parser.parse_args()

    client = groups.franz_go()
    quipu = cluster_of(args.quipu)
    quipu.settings.append(groups.SHORT_SESSION)
    kafka = groups.apache_with_short_sessions(args.kafka_heartbeat_ms)
    kafka.settings |= {"min.insync.replicas": 2, "authorizer.class.name": ""}

    print(f"session {groups.SHORT_SESSION_MS} ms; load before the start: {os.getloadavg()[0]:.1f}", flush=True)
    deadline = time.monotonic() + args.seconds
    with kafka, quipu:
        try:
            compare([System("Kafka", kafka, client), System("Quipu", quipu, client)], deadline)
        except AssertionError:
            print(kafka.output(), quipu.output(), sep="\n")
            raise


if __name__ == "__main__":
    main()
