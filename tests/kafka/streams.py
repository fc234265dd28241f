"""Kafka Streams and Java's admin client while a node stops."""

from itertools import pairwise
from typing import Callable

import install
from clients import HERE
from cluster import NODES, Cluster
from node import assert_equal, until

LINES = 1000
STEP = 50
# One partition in each shard.
PARTITIONS = 6
# A client that waits for its timeout pauses for 60 s. This limit leaves time for a busy machine.
PAUSE_MAX_MS = 10_000


def java() -> list:
    return install.java(HERE / "with_streams")


def count_words(cluster: Cluster, runtime: list, name: str, end: Callable[[int], None]) -> None:
    """Feeds the lines in steps, and ends the coordinator while half of them are counted but not committed."""

    def printed(kind: str) -> list[list[str]]:
        return [it.split()[1:] for it in program.lines() if it.startswith(f"{kind} ")]

    def counts() -> list[tuple[int, int]]:
        return [(int(count), int(time)) for word, count, time in printed("count") if word == "all"]

    cluster.wait_healthy()
    cluster.quipu("topic", "create", f"{name}-in", "--partitions=3")
    program = cluster.start([*runtime, "WordCount", name])
    until("Streams to run", lambda: ["RUNNING"] in printed("state"))
    states, node = printed("state"), None
    try:
        for fed in range(STEP, LINES + 1, STEP):
            cluster.quipu("pub", f"{name}-in", stdin="".join(f"all w{it % 5}\n" for it in range(STEP)))
            if fed == LINES // 2:
                end(node := cluster.query("group", "describe", name)["coordinator"])
            until(f"{fed} lines to be counted", lambda: len(counts()) >= fed)
        # Streams commits every 30 s. Each line is one record of the input and two of the repartition topic.
        until("Streams to commit everything", lambda: cluster.committed(name) == 3 * LINES)
    finally:
        if node:
            cluster.start_node(node)
    assert_equal([count for count, _ in counts()], list(range(1, LINES + 1)))
    assert_equal(printed("state"), states)
    pause = max(later - earlier for (_, earlier), (_, later) in pairwise(counts()))
    print(f"      {LINES} of {LINES}; longest pause: {pause} ms")
    assert pause < PAUSE_MAX_MS, pause


def a_word_count_is_exact_after_its_coordinator_stops(cluster: Cluster, runtime: list) -> None:
    count_words(cluster, runtime, "stop", cluster.stop)


def a_word_count_is_exact_after_its_coordinator_is_killed(cluster: Cluster, runtime: list) -> None:
    count_words(cluster, runtime, "kill", cluster.kill)


def the_admin_client_finds_the_new_leaders_while_each_node_is_killed_and_returns(cluster: Cluster, runtime: list) -> None:
    def call() -> None:
        number = len(program.lines())
        (cluster.home / f"ends.{number}").touch()
        until("the end offsets", lambda: len(program.lines()) > number)

    cluster.wait_healthy()
    cluster.quipu("topic", "create", "ends", f"--partitions={PARTITIONS}")
    program = cluster.start([*runtime, "EndOffsets", "ends", str(PARTITIONS)])
    for node in NODES:
        until(f"node {node} to lead a partition", lambda: node in cluster.leaders("ends"))
        call()
        cluster.kill(node)
        until("new leaders", lambda: not {node, None} & set(cluster.leaders("ends")))
        call()
        cluster.start_node(node)
        cluster.wait_healthy()
        until(f"node {node} to lead a partition again", lambda: node in cluster.leaders("ends"))
        call()
    times = [int(it) for it in program.lines()]
    print(f"      milliseconds per call: {times}")
    assert max(times) < PAUSE_MAX_MS, times


TESTS = [
    a_word_count_is_exact_after_its_coordinator_stops,
    a_word_count_is_exact_after_its_coordinator_is_killed,
    the_admin_client_finds_the_new_leaders_while_each_node_is_killed_and_returns,
]
