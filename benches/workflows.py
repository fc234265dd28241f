#!/usr/bin/env python3
"""Measures streams, aggregates and flows on three nodes with default settings.

    cargo xtask setup --release && cargo build --release && cargo build --release -p quipu-benches --bin workflow_pace
    python3 benches/workflows.py --baseline OLDER_QUIPU [append] [steps] [separate] [load] [publish]

Each figure is the median of the rounds, followed by the lowest and the highest.
"""

from functools import partial

from queues import cluster_of, compare, main, publish, report


def measure(args, cluster, mode: str, count: int) -> float:
    program = cluster.start([args.client, mode, str(count)])
    assert program.child.wait() == 0, program.output()
    return float(*program.finish())


def append(args):
    """256 writers each wait for one event at a time. Every event has its own key."""
    with cluster_of(args.quipu) as cluster:
        contenders = {it: partial(measure, args, cluster, it, args.records) for it in ("append", "produce")}
        compare(args, contenders, [tuple(contenders)])


def measure_steps(args, prefix: str, workers: str):
    with cluster_of(args.quipu) as cluster:
        rates = [measure(args, cluster, f"{prefix}steps", args.instances) for _ in range(args.rounds)]
        report(f"steps/s with {args.instances:,} instances, {workers}", rates)
        times = [measure(args, cluster, f"{prefix}step", args.samples) for _ in range(args.rounds)]
        report(f"time per step (ms), {workers}", times, 2)


def steps(args):
    """A flow of five empty actions: all instances concurrently, and then one at a time."""
    measure_steps(args, "", "one worker")


def separate(args):
    """As `steps`, but an instance changes its worker at every step."""
    measure_steps(args, "separate-", "a worker per action")


def load(args):
    """Loads aggregates of ten events, which were stored before the other streams."""
    with cluster_of(args.quipu) as cluster:
        measure(args, cluster, "aggregates", args.samples)
        measure(args, cluster, "append", args.streams)
        times = [measure(args, cluster, "load", args.samples) for _ in range(args.rounds)]
        report(f"a load among {args.streams:,} streams (ms)", times, 2)


if __name__ == "__main__":
    sizes = {"records": 50_000, "instances": 10_000, "streams": 1_000_000, "samples": 100}
    main(__doc__, "workflow_pace", (append, steps, separate, load, publish), sizes)
