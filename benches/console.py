#!/usr/bin/env python3
"""Measures the HTTP port on three nodes with TLS and logins. It needs wrk.

    QUIPU_BIN=target/release/quipu python3 benches/console.py [publish] [viewers] [topics] [overview]

Each figure is the median of the rounds, followed by the lowest and the highest.
"""

import argparse
import os
import re
import statistics
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/console"))
from scene import Scene, WebCluster, request

RECORD_BYTES = 256
# The pause between two single publishes, in seconds. It is long enough that only one is in flight.
PACE = 0.05
# The pages that the viewers have open: the parts that console.js refreshes, with their intervals.
VIEWS = [{"/": 2, "/findings": 15}, {"/topics": 2}, {"/groups": 2}, {"/groups/ledger-export": 2}, {"/map": 5}]


def progress(text: str) -> None:
    print(time.strftime("%T"), text, file=sys.stderr)


def timed(*arguments) -> float:
    """The duration of a request, in seconds."""
    began = time.monotonic()
    request(*arguments)
    return time.monotonic() - began


def log_in(cluster: WebCluster, token: str) -> dict[str, str]:
    with closing(cluster.connect()) as connection:
        return {"Cookie": request(connection, "/login", {}, f"token={token}").headers["Set-Cookie"].split(";")[0]}


def publish(args):
    """Both protocols send to the leader of one partition, and wait for a quorum."""
    with WebCluster() as cluster:
        cluster.quipu("topic", "create", "bench", "--config=retention-bytes=1GiB")
        path, login = "/v1/topics/bench", f"Bearer {cluster.tokens['admin']}"

        def grpc(*options: str) -> dict:
            sizes = [f"--record-bytes={RECORD_BYTES}", "--warmup=1s", f"--duration={args.seconds}s"]
            result = cluster.query("bench", "--topic=bench", *sizes, *options)
            assert result["failed"] == 0, result
            return result

        def wrk(route: str, connections: int, body: str) -> float:
            (cluster.home / "post.lua").write_text(f'wrk.method = "POST"\nwrk.body = [[{body}]]')
            options = ["-t1", f"-c{connections}", f"-d{args.seconds}s", "--timeout=30s", f"-HAuthorization: {login}"]
            text = "\n".join(cluster.run(["wrk", *options, "-spost.lua", f"{cluster.urls[leader]}{path}/{route}"]))
            assert "Non-2xx" not in text and "Socket errors" not in text, text
            return float(re.search(r"Requests/sec: *(\S+)", text)[1])

        values = [os.urandom(RECORD_BYTES // 2).hex() for _ in range(500)]
        for _ in range(args.rounds):
            leader, times = cluster.leader_of("bench"), []
            with closing(cluster.connect(leader)) as connection:
                for _ in range(int(args.seconds / PACE)):
                    times.append(timed(connection, f"{path}/events", {"Authorization": login}, values[0]))
                    time.sleep(PACE)
            yield "HTTP, one in flight (ms)", 1000 * statistics.median(times)
            # This includes the delay of the timer, because it counts from the intended time.
            yield "gRPC, one in flight (ms)", grpc(f"--rate={1 / PACE:.0f}", "--linger=0ms")["latency_ms"]["p50"]
            yield "HTTP, 64 single events in flight (records/s)", wrk("events", 64, values[0])
            lines = "\n".join(f'{{"value":"{it}"}}' for it in values)
            yield "HTTP, 8 lists of 500 in flight (records/s)", len(values) * wrk("records", 8, lines)
            yield "gRPC, full batches (records/s)", grpc()["records_per_second"]


def viewers(args):
    """Different users watch the test scene through node 1. This needs the examples of the same build."""
    with Scene() as scene, ThreadPoolExecutor(2 * args.viewers) as pool:
        scene.populate()
        cookies = [log_in(scene, scene.token_for(f"user-{it}", "admin")) for it in range(args.viewers)]
        parts = [(cookie, *part) for at, cookie in enumerate(cookies) for part in VIEWS[at % len(VIEWS)].items()]

        def poll(index: int, end: float) -> None:
            cookie, path, interval = parts[index]
            wait = interval * index / len(parts)
            with closing(scene.connect()) as connection:
                while time.monotonic() + wait < end:
                    time.sleep(wait)
                    wait = max(interval, min(10 * timed(connection, path, cookie), 30))

        def cpu_seconds() -> list[float]:
            stats = [Path(f"/proc/{it.child.pid}/stat").read_text().split() for it in scene.nodes.values()]
            return [(int(it[13]) + int(it[14])) / os.sysconf("SC_CLK_TCK") for it in stats]

        def load(count: int) -> list[float]:
            began, before = time.monotonic(), cpu_seconds()
            polling = pool.map(poll, range(count), [began + 3 * args.seconds] * count)
            time.sleep(3 * args.seconds)
            list(polling)
            return [100 * (new - old) / (time.monotonic() - began) for old, new in zip(before, cpu_seconds())]

        load(len(parts))  # opens the sessions
        for _ in range(args.rounds):
            idle, busy = load(0), load(len(parts))
            yield "node 1 without viewers (% of a core)", idle[0]
            yield f"{args.viewers} viewers add at node 1 (% of a core)", busy[0] - idle[0]
            yield "and at each other node (% of a core)", (sum(busy[1:]) - sum(idle[1:])) / 2


def create_topics(cluster: WebCluster, count: int) -> list[str]:
    names = [f"team-{it % 100}.events-{it}" for it in range(count)]
    lists = [dict.fromkeys(names[start : start + 100], 1) for start in range(0, count, 100)]
    with ThreadPoolExecutor(8) as pool:
        for done, _ in enumerate(pool.map(cluster.create_topics, lists), 1):
            progress(f"created {min(100 * done, count):,} of {count:,} topics")
    return names


def topics(args):
    with WebCluster() as cluster:
        create_topics(cluster, args.topics)
        cookie = log_in(cluster, cluster.tokens["admin"])
        with closing(cluster.connect()) as connection:
            for _ in range(4 * args.rounds):
                time.sleep(2)
                yield f"/topics with {args.topics:,} empty topics (ms)", 1000 * timed(connection, "/topics", cookie)


def overview(args):
    """The worst case: every group is behind, so each needs its trend. Only the youngest lag grows."""
    with WebCluster() as cluster, ThreadPoolExecutor(8) as pool:
        names = create_topics(cluster, args.topics)
        cluster.create_topics({"orders": 1})
        login = {"Authorization": f"Bearer {cluster.tokens['admin']}"}
        cookie = log_in(cluster, cluster.tokens["admin"])

        def abandon(groups: list[tuple[str, str]]) -> None:
            with closing(cluster.connect()) as connection:
                for group, topic in groups:
                    request(connection, f"/v1/topics/{topic}/events", login, "0")
                    request(connection, f"/v1/groups/{group}/receive?topic={topic}", login, "")

        trials = [(f"trial-{it}", names[it % len(names)]) for it in range(args.groups - 1)]
        list(pool.map(abandon, [trials[start::8] for start in range(8)]))
        abandon([("billing", "orders")])
        progress("created the groups; waiting for their trends")

        with closing(cluster.connect()) as connection:

            def grow() -> None:
                request(connection, "/v1/topics/orders/events", login, "0")
                time.sleep(2)

            for _ in range(60):
                grow()
                connection.request("GET", "/findings", headers=cookie)
                text = connection.getresponse().read().decode()
                if re.search(r"group billing</a>[^<]*its lag grows", text) and "not all been checked" not in text:
                    break
            else:
                raise AssertionError(f"the findings are incomplete, or do not name billing: {text:.2000}")

            for _ in range(4 * args.rounds):
                grow()
                page = timed(connection, "/", cookie)
                findings = timed(connection, "/findings", cookie)
                yield f"/ with {args.groups:,} groups and {args.topics:,} topics (ms)", 1000 * page
                yield "/findings (ms)", 1000 * findings
                yield "both, one after the other (ms)", 1000 * (page + findings)


def main() -> None:
    benches = {it.__name__: it for it in (publish, viewers, topics, overview)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("benches", nargs="*", default=list(benches))
    for name, default in {"rounds": 5, "seconds": 5, "viewers": 20, "topics": 10_000, "groups": 1_000}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"default: {default}")
    args = parser.parse_args()
    if not set(args.benches) <= set(benches):
        parser.error(f"choose from {', '.join(benches)}")
    for name in args.benches:
        figures = defaultdict(list)
        for label, value in benches[name](args):
            figures[label].append(value)
            progress(f"{label}: {value:,.1f}")
        for label, it in figures.items():
            print(f"{label:48}{statistics.median(it):12,.1f}  ({min(it):,.1f} to {max(it):,.1f})", flush=True)


if __name__ == "__main__":
    main()
