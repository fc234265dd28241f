#!/usr/bin/env python3
"""Measures Kafka transactions on three nodes of Quipu and of Apache Kafka, with the Java client.

    cargo xtask setup --release && cargo build --release && python3 benches/transactions.py [--quipu BINARY]

Each producer writes records of 100 bytes to three partitions and commits, one transaction at a time.
Quipu flushes before it acknowledges, and Apache Kafka does not. Each system is first run until it stops
getting faster. Then their rounds alternate. Each figure is a median, followed by the lowest and the highest.
"""

import argparse
import os
import time
from contextlib import ExitStack
from pathlib import Path

from queues import cluster_of, report, turns

# `queues` has put tests/kafka on the path.
import install
from clients import HERE
from foreign_apache import ApacheKafka
from node import ROOT, Fixture, until

SIZES = (10, 1000)


def optimized(java: list) -> list:
    """Removes the options that make the JVMs of the tests start fast and run slowly."""
    return [it.replace("-Xmx512m", "-Xmx1g") for it in java if it not in install.JVM]


class Driver:
    """One JVM for all measurements of a system, so that the client also stays warm."""

    def __init__(self, cluster: Fixture, producers: int):
        cluster.create_topic("bench", 3)
        self.home = cluster.home
        self.program = cluster.start([*optimized(install.java(HERE / "java")), "TransactionRate", str(producers)])

    def rate(self, records: int, seconds: int) -> float:
        number = len(self.program.lines())
        (self.home / "next").write_text(f"{records} {seconds}")
        (self.home / "next").rename(self.home / f"round.{number}")
        time.sleep(seconds)
        return float(until("the round", lambda: self.program.lines()[number:])[0])

    def warm(self, name: str, seconds: int, limit: int) -> None:
        """Runs until two passes in a row are less than 3% faster than the best pass before, at every size."""
        deadline, passes = time.monotonic() + limit, []
        while time.monotonic() < deadline:
            passes.append([self.rate(it, seconds) for it in SIZES])
            print(f"warming {name}: {passes[-1]}", flush=True)
            if len(passes) > 3 and all(max(it[-2:]) < 1.03 * max(it[:-2]) for it in zip(*passes)):
                return
        print(f"{name} IS NOT WARM after {limit} s; raise --warm-seconds")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quipu", type=lambda it: Path(it).absolute(), default=ROOT / "target/release/quipu")
    for flag, default in {"rounds": 3, "seconds": 5, "warm-seconds": 180, "producers": 1}.items():
        parser.add_argument(f"--{flag}", type=int, default=default)
    args = parser.parse_args()
    quipu, kafka = cluster_of(args.quipu), ApacheKafka()
    kafka.java = optimized(kafka.java)
    kafka.settings |= {"min.insync.replicas": 2, "authorizer.class.name": ""}
    print(f"load before the start: {os.getloadavg()[0]:.1f}")
    with ExitStack() as stack:
        drivers = {name: Driver(stack.enter_context(it), args.producers) for name, it in [("Quipu", quipu), ("Kafka", kafka)]}
        drivers["Quipu"].warm("Quipu", args.seconds, args.warm_seconds // 3)
        drivers["Kafka"].warm("Kafka", args.seconds, args.warm_seconds)
        for size in SIZES:
            rates = {name: [] for name in drivers}
            for name in turns(args.rounds, drivers):
                rates[name].append(drivers[name].rate(size, args.seconds))
            for name, values in rates.items():
                report(f"{name}, {size:,} records each (transactions/s)", values, 1)
            report("Quipu / Kafka", [a / b for a, b in zip(*rates.values())], 2)
            print(f"load: {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
