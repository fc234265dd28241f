#!/usr/bin/env python3
"""Measures the archive on three nodes, with SeaweedFS on the same machine. It needs micromamba and curl.

    cargo xtask setup --release && cargo build --release
    python3 benches/archive.py [--baseline OLDER_QUIPU] [produce] [read] [replace] [publish]

`publish` compares a topic without the archive on two builds.

TMPDIR needs 22 GiB free, and a fifth of its disk in addition. With less, the nodes seal and release segments
early, which distorts the figures.

SeaweedFS and the readers take processor time from the nodes. To show how much, `produce` also archives
to a directory, and `read` also reads a topic that is not archived.

The rounds of the contenders alternate. Each figure is a median, followed by the lowest and the highest.
"""

import os
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parents[1] / "tests" / it) for it in ("kafka", "backup", "archive")]
from archived import ARCHIVED, NO_OLD_ENTRIES, SEALED_SOON, ArchivedCluster, archive_end
from node import until
from queues import cluster_of, compare, main, publish, report
from seaweed import Seaweed

# The records of a history are large, so that printing them does not limit a reader.
RECORD_KIB = 16
RECORDS_PER_MIB = 1024 // RECORD_KIB
FILL_MIB_PER_SECOND = 64
# The unarchived data that a new replica copies. It does not fill an object.
TAIL_MIB = 16
READERS = 8
# It shortens the wait for a history to leave the disks.
EARLY_RELEASE = "storage.retention-interval=2s"
# The files of a deleted topic remain until the next checkpoint.
EARLY_DELETION = "storage.checkpoint-interval=5s"


def cluster_with(args, s3: Seaweed, *settings: str) -> ArchivedCluster:
    s3.warm_up()
    cluster = ArchivedCluster(s3)
    cluster.settings = [*cluster_of(args.quipu).settings, *settings]
    return cluster


def bench(args, cluster: ArchivedCluster, *options: str) -> dict:
    os.sync()
    result = cluster.query("bench", "--warmup=2s", f"--duration={args.seconds}s", *options)
    assert result["failed"] == 0, result
    return result


def count(cluster: ArchivedCluster, topic: str) -> int:
    return sum(it["high_watermark"] for it in cluster.partitions(topic))


def size_mib(cluster: ArchivedCluster, topic: str) -> float:
    return count(cluster, topic) / RECORDS_PER_MIB


def fill(cluster: ArchivedCluster, topic: str, mib: float) -> None:
    """Appends this much, to within a hundredth."""
    wanted = size_mib(cluster, topic) + mib
    while (missing := wanted - size_mib(cluster, topic)) > mib / 100:
        seconds = int(missing / FILL_MIB_PER_SECOND) + 1
        rate = int(missing * RECORDS_PER_MIB / seconds) + 1
        pace = [f"--rate={rate}", "--warmup=0s", f"--duration={seconds}s"]
        cluster.quipu("bench", f"--topic={topic}", f"--record-bytes={RECORD_KIB}KiB", *pace)


def create_history(cluster: ArchivedCluster, topic: str, mib: float) -> None:
    """Creates a partition that is only in the archive."""
    cluster.create_topic(topic, 1, *ARCHIVED)
    fill(cluster, topic, mib)
    cluster.alter_topic(topic, SEALED_SOON)
    cluster.wait_released(topic)


def produce(args) -> None:
    """Records of 1 KiB. Each node leads one partition, so that uploads start during the warm-up."""
    uploaded = {"S3": [], "directory": []}

    def rate(cluster: ArchivedCluster, location: str | None) -> float:
        cluster.create_topic("load", 3, "archive=on" if location else "archive=off")
        result = bench(args, cluster, "--topic=load")
        if location:
            archived = sum(map(archive_end, cluster.partitions("load")))
            uploaded[location].append(archived / count(cluster, "load"))

        topic_id = cluster.topic_id("load")
        cluster.quipu("topic", "delete", "load", "--yes")
        until("the deletion", lambda: not any(cluster.local_bytes(it, topic_id) for it in cluster.members))
        return result["records_per_second"]

    print("The produce rate with the archive to without it. Aim: at least 0.9")
    with Seaweed() as s3, tempfile.TemporaryDirectory() as directory:
        with_s3 = cluster_with(args, s3, EARLY_DELETION)
        with_directory = cluster_with(args, s3, EARLY_DELETION)
        with_directory.url = directory
        with with_s3, with_directory:
            contenders = {
                "S3": partial(rate, with_s3, "S3"),
                "no archive": partial(rate, with_s3, None),
                "directory": partial(rate, with_directory, "directory"),
            }
            # The first load of a cluster also creates its journal files and its archive.
            for location, shares in uploaded.items():
                contenders[location]()
                shares.clear()
            compare(args, contenders, [(it, "no archive") for it in uploaded])

    # Uploads that fall behind would make the rate look better than it can stay.
    for location, shares in uploaded.items():
        report(f"{location}, share of the records uploaded at the end of a round", shares, 2)


def reader(topic: str, start: object, end: object) -> str:
    return f"quipu sub {topic} --from={start} --until={end} --no-decode -o raw >/dev/null"


def sequential_reads(args, cluster: ArchivedCluster) -> None:
    names = cluster.objects(cluster.topic_id("cold"))
    cold_mib = size_mib(cluster, "cold")
    requests = []

    def download() -> float:
        began = time.monotonic()
        # curl expands the braces, and downloads one object after the other on one connection.
        cluster.s3.request("GET", "/{" + ",".join(names) + "}", "--fail-early", "-o", os.devnull).check_returncode()
        return cold_mib / (time.monotonic() - began)

    def scan(topic: str) -> float:
        mib, began = size_mib(cluster, topic), time.monotonic()
        cluster.run(["sh", "-c", reader(topic, "start", "end")])
        return mib / (time.monotonic() - began)

    def scan_cold() -> float:
        before = cluster.requests(kind="get")
        rate = scan("cold")
        requests.append((cluster.requests(kind="get") - before) * 1024 / cold_mib)
        return rate

    print("A sequential cold read to a plain download. Aim: at least 0.5")
    contenders = {"download": download, "cold read": scan_cold, "local read": partial(scan, "local")}
    compare(args, contenders, [("cold read", "download"), ("cold read", "local read")], "MiB/s")
    report("reads per GiB (aim 300)", requests)


def tail_reads(args, cluster: ArchivedCluster) -> None:
    def p99() -> float:
        return bench(args, cluster, "--topic=tail", "--rate=2000", "--end-to-end")["end_to_end_ms"]["p99"]

    def p99_with_readers(topic: str) -> float:
        """Each reader repeats its own part of the topic as fast as it can, so that they share no blocks."""
        part = count(cluster, topic) // READERS
        commands = [reader(topic, it * part, (it + 1) * part) for it in range(READERS)]
        readers = [cluster.start(["sh", "-c", f"while {it}; do :; done"]) for it in commands]
        latency = p99()
        for it in readers:
            it.assert_running()
        cluster.kill_programs()
        return latency

    print(f"The p99 of tail reads at 2,000 records/s, with {READERS} cold readers to without. Aim: at most 1.5")
    cluster.create_topic("tail", 6, "archive=on")
    contenders = {"no readers": p99} | {f"{it} readers": partial(p99_with_readers, it) for it in ("cold", "local")}
    compare(args, contenders, [("cold readers", "no readers"), ("cold readers", "local readers")], "ms", 1)


def read(args) -> None:
    # Whatever its size, the history is four times the cache. With 1 GiB, that is the default cache.
    cache = f"archive.cache-bytes={args.mib // 4}MiB"
    with Seaweed() as s3, cluster_with(args, s3, EARLY_RELEASE, cache) as cluster:
        create_history(cluster, "cold", args.mib)
        gib = size_mib(cluster, "cold") / 1024
        for name, kind in {"writes (aim 33)": "put", "checks (aim 96)": "head", "listings": "list"}.items():
            print(f"{name} per GiB, in one run: {cluster.requests(kind=kind) / gib:.0f}")

        cluster.create_topic("local", 1)
        fill(cluster, "local", args.mib)
        os.sync()
        sequential_reads(args, cluster)
        tail_reads(args, cluster)


def replace(args) -> None:
    def seconds_until_vote(cluster: ArchivedCluster) -> float:
        def voters() -> list[int]:
            return next(it["voters"] for it in cluster.query("cluster", "info")["shards"] if it["shard"] == shard)

        shard = cluster.partitions("history")[0]["shard"]
        old, new = cluster.swap_last_node()
        os.sync()
        began = time.monotonic()
        command = cluster.start(["quipu", "node", "replace", str(old), "--yes"])
        until("the new voter", lambda: command.child.poll() or new in voters())
        seconds = time.monotonic() - began

        command.finish()
        cluster.wait_healthy()
        return seconds

    print("The time until a new replica votes, with 100 times the history to 1. Aim: at most 1.2")
    settings = (EARLY_RELEASE, NO_OLD_ENTRIES)
    with Seaweed() as s3, cluster_with(args, s3, *settings) as long, cluster_with(args, s3, *settings) as short:
        contenders = {}
        for cluster, mib in [(long, args.mib), (short, args.mib / 100)]:
            create_history(cluster, "history", mib)
            cluster.alter_topic("history", "segment-time=7d")
            fill(cluster, "history", TAIL_MIB)
            contenders[f"history of {mib:,.0f} MiB"] = partial(seconds_until_vote, cluster)
        compare(args, contenders, [tuple(contenders)], "s", 2)


if __name__ == "__main__":
    main(__doc__, None, (produce, read, replace, publish), {"mib": 1024})
