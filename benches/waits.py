#!/usr/bin/env python3
"""Measures a queue in whose one partition millions of records wait, on three nodes with default settings.

    cargo xtask setup --release && cargo build --release && cargo build --release -p quipu-benches --bin queue_waits
    python3 benches/waits.py --binaries target/release

The partition has delays, a backlog behind one stuck key, and another behind 900 stuck keys. The aims are that
another key waits under 100 ms, and that a node needs under 100 MiB more than for plain records without a queue.
A wrong delivery fails the run, but a missed aim does not.
"""

import argparse
import json
import math
import re
import statistics
import sys
import time
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/kafka"))
import node
from cluster import Cluster
from queues import cluster_of
from suite_outcome import Outcome
from usage import anonymous_mib, processor_seconds

TOPIC = "waits"
QUEUE = "bench"
# Sizes for a debug build.
SMOKE = {"delays": 100_000, "parked": 40_000, "probes": 20, "seconds": 2}


def client(args, cluster: Cluster, mode: str, *numbers: int):
    return json.loads(*cluster.run([args.binaries / "queue_waits", mode, *map(str, numbers)]))


def is_indexed(cluster: Cluster) -> bool:
    for listeners in cluster.listeners.values():
        with build_opener(ProxyHandler({})).open(f"http://{listeners['metrics']}/metrics", timeout=node.WAIT) as page:
            lags = re.findall(r"^quipu_delay_index_lag.* (\S+)$", page.read().decode(), re.MULTILINE)
        if any(map(float, lags)):
            return False
    return True


def show(name: str, values: list[float]) -> None:
    print(f"{name}:", " / ".join(f"{it:,.1f}" for it in values), flush=True)


def show_rate(name: str, rate: dict) -> None:
    print(f"{name}: {rate['records']:,} records, {rate['per_second']:,.0f} per second", flush=True)


def rest(args, cluster: Cluster, before: list[float]) -> list[float]:
    """Measures the idle nodes. Returns the growth of their memory, with the leader's first."""
    # The allocator returns free memory within 10 s.
    time.sleep(args.seconds / 2)
    used = processor_seconds(cluster)
    time.sleep(args.seconds)
    show("idle (% of a core)", [100 * (a - b) / args.seconds for a, b in zip(processor_seconds(cluster), used)])
    after, leader = anonymous_mib(cluster), cluster.leader_of(TOPIC)
    show("anonymous memory before (MiB)", before)
    show(f"anonymous memory after, with node {leader} as the leader (MiB)", after)
    growth = [a - b for a, b in zip(after, before)]
    return [growth.pop(leader - 1), *growth]


def show_first_delivery(args, cluster: Cluster, since: str) -> None:
    begun = time.monotonic()
    client(args, cluster, "probe", 1)
    show(f"from {since} to the first delivery of another key (s)", [time.monotonic() - begun])


def show_latency(args, cluster: Cluster) -> None:
    times = sorted(client(args, cluster, "probe", args.probes))
    figures = [statistics.median(times), times[math.ceil(0.99 * len(times)) - 1], times[-1]]
    show("another key, median / p99 / max (ms; aim 100)", figures)


def plain(args, cluster: Cluster) -> list[float]:
    before = anonymous_mib(cluster)
    cluster.create_topic(TOPIC, partitions=1)
    show_rate("published", client(args, cluster, "fill-plain", args.delays, args.parked))
    return rest(args, cluster, before)


def waiting(args, cluster: Cluster, plain_growth: list[float]) -> None:
    before = anonymous_mib(cluster)
    cluster.create_topic(TOPIC, partitions=1)
    cluster.quipu("queue", "create", QUEUE, f"--topic={TOPIC}", "--order=key", "--lock=1h")
    show_rate("published", client(args, cluster, "fill", args.delays, args.parked))
    published = time.monotonic()
    client(args, cluster, "lock")
    show_first_delivery(args, cluster, "the last publish")
    node.until("the indexes", lambda: is_indexed(cluster))
    show("from the last publish to complete indexes (s)", [time.monotonic() - published])

    more = [a - b for a, b in zip(rest(args, cluster, before), plain_growth)]
    show("more than for plain records, leader first (MiB; aim 100)", more)
    print(f"delays that the census has counted so far: {cluster.query('queue', 'describe', QUEUE)['delayed']:,}")
    show_latency(args, cluster)

    cluster.kill(cluster.leader_of(TOPIC))
    show_first_delivery(args, cluster, "killing the leader")
    show_latency(args, cluster)

    show_rate("one key drains in order", client(args, cluster, "drain-one", args.parked, args.seconds))
    show_rate("900 keys drain in order", client(args, cluster, "drain-many", args.parked, 4 * args.seconds))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", type=Path, default=node.QUIPU.parent, help="has quipu and queue_waits")
    parser.add_argument("--delays", type=int, default=10_000_000)
    parser.add_argument("--parked", type=int, default=1_000_000, help="the records of each backlog")
    parser.add_argument("--probes", type=int, default=300, help="the records of the other key")
    parser.add_argument("--seconds", type=int, default=10, help="how long one key drains; 900 get four times that")
    parser.add_argument("--smoke", action="store_true", help="use sizes for a debug build")
    if parser.parse_args().smoke:
        parser.set_defaults(**SMOKE)
    args = parser.parse_args()
    args.binaries = args.binaries.absolute()
    node.WAIT = 300

    outcome, plain_growth = Outcome("the waiting records"), []
    with cluster_of(args.binaries / "quipu") as cluster, outcome.test("plain records", cluster.output):
        plain_growth = plain(args, cluster)
    with cluster_of(args.binaries / "quipu") as cluster, outcome.test("waiting records", cluster.output):
        waiting(args, cluster, plain_growth)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
