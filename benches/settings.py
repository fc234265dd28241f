#!/usr/bin/env python3
"""Measures what settings cost, and what an idle node uses, on three nodes.

    cargo xtask setup --release && cargo build --release
    python3 benches/settings.py [throughput] [idle]

Each run has a new cluster, and each round runs every configuration once. Records have 1 KiB.
Each figure is a median, followed by the lowest and the highest.
"""

import os
import time
from functools import partial
from pathlib import Path
from statistics import mean

from latency import Figures, bench, rounds
from queues import cluster_of, compare, main
from usage import processor_seconds, resident_mib, wake_ups_by_thread

# `queues` has put tests/kafka on the path.
from cluster import NODES, Cluster

DEFAULTS = "the defaults"
# What distinguishes each configuration from the defaults, as arguments of `rate`.
CONFIGURATIONS = {
    DEFAULTS: {},
    "journal.flush=10ms": {"settings": ["journal.flush=10ms"]},
    "1,000 partitions": {"partitions": 1_000},
    "10,000 partitions": {"partitions": 10_000},
    "TLS and a token": {"secure": True},
    "LZ4": {"options": ["--compress"]},
}
# A new cluster prepares its journal files and takes its first checkpoints within this time.
SETTLE_SECONDS = 10


def log_in_with_token(cluster: Cluster) -> None:
    """Replaces the certificate of the administrator, for whom no rule is checked."""
    cluster.environment["QUIPU_TOKEN"] = cluster.token("bench", "publish:load")
    del cluster.environment["QUIPU_TLS_CERT"], cluster.environment["QUIPU_TLS_KEY"]


def rate(args, name: str, settings=(), partitions: int = 12, secure: bool = False, options=()) -> float:
    cluster = cluster_of(args.quipu)
    cluster.settings += settings
    cluster.secure = secure
    with cluster:
        cluster.create_topic("load", partitions)
        if secure:
            log_in_with_token(cluster)
        os.sync()
        records_per_second = bench(args, cluster, "--topic=load", *options)["records_per_second"]
    print(f"  {name}: {records_per_second:,.0f} records/s", flush=True)
    return records_per_second


def throughput(args) -> None:
    """The highest rate of `quipu bench`. A ratio compares two runs of the same round."""
    contenders = {name: partial(rate, args, name, **it) for name, it in CONFIGURATIONS.items()}
    compare(args, contenders, [(it, DEFAULTS) for it in contenders if it != DEFAULTS])


def idle(args) -> None:
    """The mean of three nodes with 12 empty partitions and no client."""

    def measure(binary: Path) -> Figures:
        with cluster_of(binary) as cluster:
            cluster.create_topic("empty", 12)
            time.sleep(SETTLE_SECONDS)

            used_before, wake_ups_before = mean(processor_seconds(cluster)), wake_ups_by_thread(cluster)
            time.sleep(args.seconds)
            used = mean(processor_seconds(cluster)) - used_before
            wake_ups = sum(count - wake_ups_before.get(it, 0) for it, count in wake_ups_by_thread(cluster).items())
            return {
                "an idle node (% of a core)": 100 * used / args.seconds,
                "an idle node (wake-ups/s)": wake_ups / len(NODES) / args.seconds,
                "an idle node (MiB resident)": mean(resident_mib(cluster)),
            }

    rounds(args, measure)


if __name__ == "__main__":
    main(__doc__, None, (throughput, idle), {"seconds": 60})
