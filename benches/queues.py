#!/usr/bin/env python3
"""Measures queues on three nodes with default settings. RabbitMQ needs Go and micromamba.

    cargo xtask setup --release && cargo build --release && cargo build --release -p quipu-benches --bin queue_pace
    python3 benches/queues.py --baseline OLDER_QUIPU [receive] [publish]

The rounds of the contenders alternate. Each figure is a median, followed by the lowest and the highest.
"""

import argparse
import os
import socket
import statistics
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Iterable, Iterator

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/kafka"))
import install
import node
from cluster import NODES, Cluster
from node import ROOT, Fixture, until

RABBITMQ = "4.2.5"
ERLANG = "27.3.4"


def cluster_of(binary: Path) -> Cluster:
    node.QUIPU, cluster = binary, Cluster()
    cluster.settings = ["cluster.form-after=0s"]
    return cluster


def report(name: str, values: list[float], digits: int = 0) -> None:
    median, low, high = (f"{it(values):,.{digits}f}" for it in (statistics.median, min, max))
    print(f"{name}: {median} ({low} to {high})", flush=True)


def turns(rounds: int, names: Iterable[str]) -> Iterator[str]:
    """Each name once in every round. The order rotates, so that no contender is always the first."""
    order = list(names)
    for _ in range(rounds):
        yield from order
        order = order[1:] + order[:1]


def compare(args, contenders: dict, ratios: list[tuple[str, str]], unit: str = "records/s", digits: int = 0) -> None:
    load_before = os.getloadavg()[0]
    rates = {name: [] for name in contenders}
    for name in turns(args.rounds, contenders):
        rates[name].append(contenders[name]())
    for name, values in rates.items():
        report(f"{name} ({unit})", values, digits)
    for ours, theirs in ratios:
        report(f"{ours} / {theirs}", [a / b for a, b in zip(rates[ours], rates[theirs])], 2)
    print(f"load: {load_before:.1f} before, {os.getloadavg()[0]:.1f} after", flush=True)


def install_rabbitmq() -> Path:
    def create(directory: Path) -> None:
        options = ["--quiet", "--yes", "--prefix", directory / "env", "--channel", "conda-forge"]
        install.require("micromamba", "create", *options, f"rabbitmq-server={RABBITMQ}", f"erlang={ERLANG}")

    return install.cached(f"rabbitmq-{RABBITMQ}-{ERLANG}", [], create) / "env"


def start_rabbitmq(cluster: Fixture) -> str:
    """Starts three nodes with their own name service, and returns the address of the last."""

    def free_port() -> str:
        return cluster.reserve_address().split(":")[1]

    def listens(port: str) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", int(port))) == 0

    prefix = install_rabbitmq()
    cluster.environment["PATH"] = f"{prefix}/lib/rabbitmq/sbin:{prefix}/bin:{cluster.environment['PATH']}"
    cluster.environment |= {"ERL_EPMD_PORT": free_port(), "ERL_EPMD_ADDRESS": "127.0.0.1"}
    cluster.start(["epmd"])
    for number in NODES:
        port, base = free_port(), f"{cluster.home}/rabbitmq-{number}"
        lines = [f"listeners.tcp.1 = 127.0.0.1:{port}", "distribution.listener.interface = 127.0.0.1"]
        lines += [f"cluster_formation.classic_config.nodes.{it} = r{it}@localhost" for it in NODES[:number]]
        Path(f"{base}.conf").write_text("\n".join(lines) + "\n")
        paths = ("CONF_ENV_FILE", "ENABLED_PLUGINS_FILE", "MNESIA_BASE", "LOG_BASE")
        settings = {name: f"{base}-{name}" for name in paths}
        settings |= {"CONFIG_FILE": f"{base}.conf", "NODENAME": f"r{number}@localhost", "DIST_PORT": free_port()}
        cluster.start(["rabbitmq-server"], **{f"RABBITMQ_{name}": it for name, it in settings.items()})
        until("RabbitMQ", partial(listens, port))
    cluster.run(["rabbitmqctl", "--node=r1@localhost", "await_online_nodes", "3"])
    print("RabbitMQ", *cluster.run(["rabbitmqctl", "version"]))
    return f"127.0.0.1:{port}"


def receive(args):
    """One process with empty handlers consumes a backlog of records of 256 bytes."""
    with cluster_of(args.quipu) as cluster:
        subprocess.run(["go", "build", "-buildvcs=false", "-o", cluster.home / "bin"], cwd=ROOT / "benches/amqp", check=True)
        address, sizes = start_rabbitmq(cluster), [str(args.records), str(args.seconds)]
        cluster.environment["HANDLERS"] = str(args.handlers)

        def quipu(kind: str, topic: str) -> float:
            if kind == "queue":
                cluster.quipu("queue", "create", "bench", f"--topic={topic}", "--from=start")
            rate = float(*cluster.run([args.client, kind, topic, *sizes]))
            cluster.quipu(kind, "delete", "bench", "--yes")
            return rate

        def rabbitmq(prefetch: int) -> float:
            return float(*cluster.run(["amqp", address, str(args.rabbitmq_records), str(prefetch)]))

        peers = {f"RabbitMQ, prefetch {it}": partial(rabbitmq, it) for it in (256, 2000)}
        contenders, ratios = dict(peers), []
        for partitions in (1, 12):
            topic = f"partitions-{partitions}"
            cluster.quipu("topic", "create", topic, f"--partitions={partitions}")
            cluster.run([args.client, "fill", topic, *sizes])
            contenders |= {f"{kind}, {topic}": partial(quipu, kind, topic) for kind in ("queue", "group")}
            ratios += [(f"queue, {topic}", other) for other in (f"group, {topic}", *peers)]
        compare(args, contenders, ratios)


def publish(args):
    """The same client publishes to a topic without queues, on this build and on the baseline."""
    if not args.baseline:
        return print("publish: skipped, because it needs --baseline")

    def rate(cluster: Cluster) -> float:
        options = [f"--servers={cluster.environment['QUIPU_SERVERS']}", "--warmup=1s", f"--duration={args.seconds}s"]
        result = old.query("bench", "--record-bytes=256", *options)
        assert result["failed"] == 0, result
        return result["records_per_second"]

    with cluster_of(args.quipu) as new, cluster_of(args.baseline) as old:
        contenders = {"publish": partial(rate, new), "publish, baseline": partial(rate, old)}
        compare(args, contenders, [tuple(contenders)])


def main(about: str, client: str | None, functions: tuple, sizes: dict[str, int]) -> None:
    parts = {it.__name__: it for it in functions}
    parser = argparse.ArgumentParser(description=about, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("parts", nargs="*", default=list(parts))
    release = ROOT / "target/release"
    binaries = {"quipu": release / "quipu", "baseline": None}
    if client:
        binaries["client"] = release / client
    for flag, default in binaries.items():
        parser.add_argument(f"--{flag}", type=lambda it: Path(it).absolute(), default=default, metavar="BINARY")
    for flag, default in {"rounds": 3, "seconds": 4, **sizes}.items():
        parser.add_argument(f"--{flag}", type=int, default=default)
    arguments = parser.parse_args()
    for part in arguments.parts:
        parts[part](arguments)


if __name__ == "__main__":
    defaults = {"records": 1_000_000, "rabbitmq-records": 50_000, "handlers": 256}
    main(__doc__, "queue_pace", (receive, publish), defaults)
