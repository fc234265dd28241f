#!/usr/bin/env python3
"""Measures Quipu on links with a delay and a rate limit, in network namespaces. Run it as root.

    cargo xtask setup --release && cargo build --release
    QUIPU_BIN=… python3 benches/links.py [--only tcp move] [--json]

Each measurement has a new cluster, whose only tuning is small journal files. A share of the link is
the rate of the records' random values divided by the link's rate, so even plain TCP stays below 0.97.
A publish includes a flush in TMPDIR.
"""

import argparse
import json
import os
import sys
import time
from contextlib import redirect_stdout
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/kafka"))
from node import WAIT, Fixture, Process, assert_equal, until
from suite_outcome import Outcome
from wan import CUT, Link, Network, address, unavailable_reason

TOPIC = "load"
RECORD_BYTES = 10_000
# The links of `--check`, and the largest figures that it accepts.
CHECKED_LINKS = [Link(round_trip_ms=80, mbit=12), Link(round_trip_ms=200, mbit=12)]
LIMITS = {
    "catch-up": {"bytes received / missing": 1.2},
    "burst": {"elections": 0},
    "failover": {"elections per lost leader": 1},
}

SENDER = """
import socket, sys
server = socket.create_server(("", 9000))
print("ready")
server.accept()[0].sendall(bytes(int(sys.argv[1])))
"""
RECEIVER = """
import socket, sys
print(len(socket.create_connection((sys.argv[1], 9000)).makefile("rb").read()))
"""

Figures = dict[str, float]


class Site(Fixture):
    """Nodes and a client, each on a host of its own, and a topic with one partition. Links start direct."""

    def __init__(self, nodes: int, records: int, settings: list[str]):
        self.members = range(1, nodes + 1)
        self.client = nodes + 1
        self.records = records
        self.size = records * RECORD_BYTES
        self.settings = settings

    def start_nodes(self) -> None:
        self.network = self.resources.enter_context(Network(hosts=self.client))
        for node in self.members:
            self.start_node(node)
        self.environment["QUIPU_SERVERS"] = f"{address(1)}:9192"
        until("a healthy cluster", self.is_healthy)
        self.create_topic(TOPIC, partitions=1)
        self.wait_for_preferred_leaders()
        self.leader = self.leader_of(TOPIC)
        self.environment["QUIPU_SERVERS"] = f"{address(self.leader)}:9192"

        values = (os.urandom(RECORD_BYTES).translate(bytes.maketrans(b"\r\n", b"rn")) for _ in range(self.records))
        (self.home / "records").write_bytes(b"\n".join(values) + b"\n")

    def start_node(self, node: int) -> None:
        peers = ",".join(f"{peer}@{address(peer)}:9292" for peer in self.members)
        settings = [f"node.id={node}", f"node.data-dir=node-{node}", f"cluster.bootstrap={peers}"]
        settings += [f"listeners.client={address(node)}:9192", f"listeners.peer={address(node)}:9292"]
        settings += ["listeners.insecure=true", "cluster.form-after=0s", "journal.file-bytes=16MiB"]
        command = ["quipu", "serve", *(f"--set={it}" for it in settings + self.settings)]
        self.nodes[node] = Process(self.network.on(node, command), self.home, self.environment)

    def start(self, command: list, stdin: str = "", host: int | None = None, **environment: str) -> Process:
        """Starts a program, by default on the client's host."""
        return super().start(self.network.on(host or self.client, command), stdin, **environment)

    def is_healthy(self) -> bool:
        for process in self.nodes.values():
            process.assert_running()
        code = self.start(["quipu", "cluster", "health"]).child.wait(WAIT)
        self.kill_programs()
        return code == 0

    def partition(self) -> dict:
        return self.query("topic", "describe", TOPIC)["partitions"][0]

    def is_in_sync(self) -> bool:
        return self.query("partition", "describe", TOPIC, "0")["is_in_sync"]

    def fill(self) -> None:
        self.quipu("pub", TOPIC, "--file=records", "--compression=none")
        assert_equal(self.partition()["high_watermark"], self.records)

    def separate_nodes(self, link: Link) -> None:
        self.network.shape(self.members, self.members, link)

    def separate_client(self, link: Link) -> None:
        self.network.shape([self.client], self.members, link)


def share(link: Link, size: int, begun: float) -> Figures:
    return {"share of the link": link.seconds_for(size) / (time.monotonic() - begun)}


def download(site: Site, link: Link, command: list) -> Figures:
    """Times a program that copies all records to a distant client, from its start to its exit."""
    site.separate_client(link)
    before, begun = site.network.received(site.client, site.members), time.monotonic()
    assert_equal(site.start(command).child.wait(WAIT), 0)
    assert site.network.received(site.client, site.members) - before >= site.size, "records are missing"
    return share(link, site.size, begun)


def tcp(site: Site, link: Link) -> Figures:
    sender = site.start([sys.executable, "-c", SENDER, str(site.size)], host=site.leader)
    until("the sender", sender.lines)
    return download(site, link, [sys.executable, "-c", RECEIVER, address(site.leader)])


def publish(site: Site, link: Link) -> Figures:
    """The client is next to the leader, and the followers are distant."""

    def latency_ms(seconds: int) -> dict:
        load = ["--rate=10", "--record-bytes=100", "--linger=0ms", "--warmup=1s", f"--duration={seconds}s"]
        result = site.query("bench", f"--topic={TOPIC}", *load)
        assert result["acked"] and not result["failed"], result
        return result["latency_ms"]

    direct = latency_ms(2)
    site.separate_nodes(link)
    distant = latency_ms(6)
    figures = {f"round trips, {it}": distant[it] / link.round_trip_ms for it in ("p50", "p90", "max")}
    return figures | {"ms, p50": distant["p50"], "ms on direct links, p50": direct["p50"]}


def catch_up(site: Site, link: Link) -> Figures:
    """A follower is cut off while the records are published."""
    follower = next(it for it in site.members if it != site.leader)
    site.network.shape([follower], site.members, CUT)
    until("other leaders", lambda: all(it["leader"] not in (None, follower) for it in site.shards()))
    site.fill()
    before = site.network.received(follower, site.members)

    def received() -> int:
        return site.network.received(follower, site.members) - before

    site.network.shape([follower], site.members, link)
    # The time that the nodes take to reconnect does not count.
    until("the first records", lambda: received() > 5 * RECORD_BYTES)
    remaining, begun = site.size - received(), time.monotonic()
    until("the follower", lambda: received() >= site.size and site.is_in_sync())
    figures = share(link, remaining, begun)

    def is_idle() -> bool:
        earlier = received()
        time.sleep(1)
        return link.seconds_for(received() - earlier) < 0.1

    # Duplicates can still arrive after the follower has every record.
    until("an idle link", is_idle)
    return figures | {"bytes received / missing": received() / site.size}


def move(site: Site, link: Link) -> Figures:
    """The partition moves to three other nodes. All nodes are distant from each other."""
    source = site.partition()
    others = [it for it in site.members if it not in source["replicas"]]
    target = max(site.shards()[1:], key=lambda it: len(set(it["replicas"]) & set(others)))
    if set(target["replicas"]) != set(others):
        site.quipu("shard", "move", str(target["shard"]), f"--to={','.join(map(str, others))}")
        site.wait_for_preferred_leaders()
    site.fill()
    until("the followers", site.is_in_sync)

    def has_moved() -> bool:
        # Each query starts a process, which competes with the nodes for the processor.
        has_arrived = any(site.network.received(it, site.members) >= site.size for it in others)
        return has_arrived and site.partition()["shard"] == target["shard"]

    site.separate_nodes(link)
    begun = time.monotonic()
    site.quipu("partition", "move", TOPIC, "0", f"--to={target['shard']}", "--no-wait")
    until("the move", has_moved)
    figures = share(link, site.size, begun)
    until("all records in the target shard", lambda: site.partition()["high_watermark"] == site.records)
    return figures


def reader(site: Site, link: Link) -> Figures:
    site.fill()
    return download(site, link, ["quipu", "sub", TOPIC, "--from=start", "--until=end", "--no-decode", "-o", "raw"])


def backup(site: Site, link: Link) -> Figures:
    site.fill()
    figures = download(site, link, ["quipu", "backup", "create", "saved"])
    site.quipu("backup", "verify", "saved", "--thorough")
    return figures


def burst(site: Site, link: Link) -> Figures:
    """A client next to the leader saturates the links to the followers. Each new term is an election."""
    before = sum(it["term"] for it in site.shards())
    site.separate_nodes(link)
    begun = time.monotonic()
    site.fill()
    figures = share(link, site.size, begun)
    until("the followers", site.is_in_sync)
    until("a healthy cluster", site.is_healthy)
    return figures | {"elections": sum(it["term"] for it in site.shards()) - before}


def failover(site: Site, link: Link) -> Figures:
    """The leader's node is killed while the cluster is idle. A split vote costs a further election."""
    survivor = next(it for it in site.members if it != site.leader)
    site.environment["QUIPU_SERVERS"] = f"{address(survivor)}:9192"
    site.separate_nodes(link)
    # The nodes measure the new round trip with their next heartbeats.
    time.sleep(2)
    before = site.shards()

    site.nodes[site.leader].child.kill()
    until("other leaders", lambda: all(it["leader"] not in (None, site.leader) for it in site.shards()))
    elections = sum(it["term"] for it in site.shards()) - sum(it["term"] for it in before)
    return {"elections per lost leader": elections / sum(it["leader"] == site.leader for it in before)}


# Each measurement, with its number of nodes.
MEASUREMENTS = {
    "tcp": (tcp, 1),
    "publish": (publish, 3),
    "catch-up": (catch_up, 3),
    "move": (move, 6),
    "reader": (reader, 3),
    "backup": (backup, 3),
    "burst": (burst, 3),
    "failover": (failover, 3),
}


def measure(args, outcome: Outcome, name: str, link: Link) -> dict:
    """A measurement that fails is recorded in `outcome`, and has no figures."""
    run, nodes = MEASUREMENTS[name]
    records = round(args.seconds / link.seconds_for(RECORD_BYTES))
    title, figures = f"{name} at {link.round_trip_ms:g} ms", {}
    with outcome.attempt(title), Site(nodes, records, args.set) as site, outcome.test(title, site.output):
        figures = run(site, link)
        if args.check:
            for figure, limit in LIMITS[name].items():
                assert figures[figure] <= limit, f"{figure}: {figures[figure]:g}, but at most {limit} is allowed"
    return {"measurement": name, "round_trip_ms": link.round_trip_ms, "mbit": link.mbit, "figures": figures}


def print_table(results: list[dict], links: list[Link]) -> None:
    rows: dict[str, dict[float, str]] = {}
    for result in results:
        for figure, value in result["figures"].items():
            cells = rows.setdefault(f"{result['measurement']}: {figure}", {})
            cells[result["round_trip_ms"]] = f"{value:.2f}" if isinstance(value, float) else str(value)
    print(f"{links[0].mbit:g} Mbit/s".ljust(36), *(f"{it.round_trip_ms:5g} ms" for it in links))
    for title, cells in rows.items():
        print(title.ljust(36), *(cells.get(it.round_trip_ms, "failed").rjust(8) for it in links))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=MEASUREMENTS, default=list(MEASUREMENTS))
    parser.add_argument("--round-trips", type=float, nargs="+", default=[2, 35, 80], metavar="MS")
    parser.add_argument("--mbit", type=float, default=12, help="the rate of each link in each direction")
    parser.add_argument("--seconds", type=float, default=10, help="how long the link needs for the data")
    parser.add_argument("--set", action="append", default=[], help="a setting, such as limits.catch-up-rate=1GiB")
    parser.add_argument("--json", action="store_true", help="print JSON, and all other output to standard error")
    parser.add_argument("--check", action="store_true", help="judge catch-up, burst and failover at 80 and 200 ms")
    args = parser.parse_args()
    names = [it for it in args.only if it in LIMITS or not args.check]
    links = CHECKED_LINKS if args.check else [Link(it, args.mbit) for it in args.round_trips]

    outcome = Outcome("the slow links")
    with redirect_stdout(sys.stderr if args.json else sys.stdout):
        if reason := unavailable_reason():
            outcome.record_not_run("", reason)
            return outcome.close()
        results = [measure(args, outcome, name, link) for name in names for link in links]
        print_table(results, links)
        code = outcome.close()
    if args.json:
        print(json.dumps(results, indent=2))
    return code


if __name__ == "__main__":
    sys.exit(main())
