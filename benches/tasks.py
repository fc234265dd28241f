#!/usr/bin/env python3
"""Compares quipu-worker with Celery on RabbitMQ, each on three nodes. RabbitMQ needs micromamba.

    cargo xtask setup --release && cargo build --release
    python3 benches/tasks.py

In each round, a new worker runs a backlog of empty tasks, and then single tasks. A latency lasts from the call
that publishes to the start of the task. Both brokers flush a task on two nodes, and remove it after it has run.

The rounds of the contenders alternate. Each figure is a median, followed by the lowest and the highest.
A ratio uses the best Celery worker of its round.
"""

import argparse
import os
import statistics
import sys
import time
from pathlib import Path
from typing import NamedTuple
from uuid import uuid4

from queues import ROOT, Cluster, install, node, report, start_rabbitmq, until

APPS = ROOT / "benches/task_apps"
PACKAGE = ROOT / "clients/python"
# The first single tasks open connections.
WARMUP = 5


class HttpCluster(Cluster):
    def reserve_listeners(self) -> dict[str, str]:
        return super().reserve_listeners() | {"http": self.reserve_address()}


class Contender(NamedTuple):
    app: str
    worker: list[str]
    backlog: int
    variables: dict[str, str] = {}
    copies: int = 1


class Result(NamedTuple):
    rate: float
    median_ms: float
    p95_ms: float


def quipu_workers(args) -> dict[str, Contender]:
    worker = ["quipu", "on_quipu:bus", f"--processes={args.processes}", f"--concurrency={args.concurrency}"]
    return {
        "Quipu, def": Contender("on_quipu", worker, args.tasks),
        "Quipu, async def": Contender("on_quipu", worker, args.tasks, {"ASYNC": "1"}),
    }


def celery_workers(args) -> dict[str, Contender]:
    """The pool `solo` has the least overhead, but no time limits."""
    worker = ["celery", "--app=on_celery", "worker", f"--prefetch-multiplier={args.prefetch}"]
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    prefork = [*worker, f"--concurrency={args.processes}"]
    solo = [*worker, "--pool=solo", "--concurrency=1"]
    return {
        "Celery, prefork": Contender("on_celery", prefork, args.celery_tasks),
        "Celery, solo": Contender("on_celery", solo, args.celery_tasks, copies=args.processes),
    }


def measure(cluster: Cluster, contender: Contender, singles: int) -> Result:
    queue = f"tasks-{uuid4().hex}"
    variables = contender.variables | {"QUEUE": queue}
    file = cluster.home / f"{queue}.times"
    python = [sys.executable, "-m"]

    def has_run_backlog() -> bool:
        time.sleep(0.2)
        for worker in workers:
            worker.assert_running()
        return file.read_bytes().count(b"\n") >= contender.backlog

    cluster.run([*python, contender.app, "fill", str(contender.backlog)], **variables)
    workers = [cluster.start([*python, *contender.worker], **variables) for _ in range(contender.copies)]
    until("the end of the backlog", has_run_backlog)
    cluster.run([*python, contender.app, "single", str(WARMUP + singles)], **variables)
    for worker in workers:
        worker.stop()

    times = [tuple(map(float, line.split())) for line in file.read_text().splitlines()]
    assert len(times) == contender.backlog + WARMUP + singles, "a task ran twice"
    # During the first tenth, some of the worker's processes may still be starting.
    starts = sorted(started for _, started in times[contender.backlog // 10 : contender.backlog])
    rate = (len(starts) - 1) / (starts[-1] - starts[0])
    latencies = [1000 * (started - sent) for sent, started in times[-singles:]]
    return Result(rate, statistics.median(latencies), statistics.quantiles(latencies, n=20, method="inclusive")[-1])


def run_rounds(args, contenders: dict[str, Contender]) -> dict[str, list[Result]]:
    packages = [install.packages(it / "requirements.txt") for it in (APPS, PACKAGE / "tests")]
    results = {name: [] for name in contenders}
    node.QUIPU = args.quipu
    cluster = HttpCluster()
    cluster.settings = ["cluster.form-after=0s"]

    with cluster:
        cluster.environment["BROKER"] = f"amqp://{start_rabbitmq(cluster)}"
        cluster.environment["QUIPU_URL"] = ",".join(it["http"] for it in cluster.listeners.values())
        cluster.environment["PYTHONPATH"] = os.pathsep.join(map(str, [APPS, PACKAGE / "src", *packages]))
        try:
            for number in range(args.rounds):
                for name in reversed(results) if number % 2 else results:
                    results[name].append(measure(cluster, contenders[name], args.singles))
        except Exception:
            print(cluster.output())
            raise
    return results


def compare(args) -> None:
    ours = quipu_workers(args)
    theirs = celery_workers(args)
    results = run_rounds(args, ours | theirs)

    for name, rounds in results.items():
        report(f"{name} (tasks/s)", [it.rate for it in rounds])
        report(f"{name}, median latency (ms)", [it.median_ms for it in rounds], 1)
        report(f"{name}, 95th percentile (ms)", [it.p95_ms for it in rounds], 1)

    celery_rounds = list(zip(*(results[it] for it in theirs)))
    best_rates = [max(it.rate for it in pools) for pools in celery_rounds]
    best_latencies = [min(it.median_ms for it in pools) for pools in celery_rounds]
    for name in ours:
        report(f"{name} / Celery, tasks/s", [it.rate / best for it, best in zip(results[name], best_rates)], 2)
        report(f"{name} / Celery, latency", [it.median_ms / best for it, best in zip(results[name], best_latencies)], 2)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quipu", type=lambda it: Path(it).absolute(), default=ROOT / "target/release/quipu")
    sizes = {"rounds": 4, "tasks": 15_000, "celery-tasks": 5000, "singles": 100}
    workers = {"processes": 2, "concurrency": 128, "prefetch": 256}
    for flag, default in (sizes | workers).items():
        parser.add_argument(f"--{flag}", type=int, default=default)
    compare(parser.parse_args())
