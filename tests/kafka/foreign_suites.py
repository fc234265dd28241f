"""Runs the test suites of librdkafka and rskafka, and compares the results with known-failures/.

No test is retried. The variable TESTS selects the tests whose names start with one of its
comma-separated values. The output of the latest run is kept in ~/.cache/quipu/kafka/logs.
"""

import os
import re
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Callable, NamedTuple

import install
from cluster import Cluster
from foreign_build import HERE, RSKAFKA_TESTS
from node import Fixture

# Most tests wait for timers, so more of them run concurrently than there are cores.
CONCURRENT_TESTS = 6
# Seconds after which a test program is killed. librdkafka's tests have shorter timeouts of their own.
TIMEOUT = 1200
# These tests start first. 0113 waits for timers for ten minutes, which is longer than all others need.
LONGEST = ("0113", "0081", "0077", "0089")
# 0033 deletes three topics through a consumer that creates missing topics every five seconds, and fails
# if a topic is created again between two deletions. It starts last, when deletions are fastest.
LAST = "0033"
# This test measures latencies, so its result depends on the load of the machine. It is not run.
TIMED = "0055_producer_latency"
# 0081_admin stops at the first API that Quipu lacks, so its parts also run separately.
ADMIN_PARTS = """
    CreateTopics DeleteTopics CreatePartitions AlterConfigs IncrementalAlterConfigs DescribeConfigs
    DeleteRecords ListConsumerGroups DescribeConsumerGroups DescribeTopics DescribeCluster DeleteGroups
    DeleteConsumerGroupOffsets ListOffsets AlterConsumerGroupOffsets ListConsumerGroupOffsets
""".split()
# The same applies to 0103_transactions.
TRANSACTION_PARTS = """
    misuse_txn basic_producer_txn consumer_producer_txn fenced_txn fatal_idempo_error_without_kip360 empty_txn
    wmark_isolation_level txn_abort_control_message_leader_epoch
""".split()
CONSUMER_PROTOCOL = {"TEST_CONSUMER_GROUP_PROTOCOL": "consumer"}

# Whether the test with this name is to run.
Selection = Callable[[str], bool]


class Result(NamedTuple):
    name: str
    # PASSED, FAILED or SKIPPED.
    state: str
    message: str = ""


def known_failures(suite: str) -> set[str]:
    """The names in known-failures/SUITE.txt. Each is followed by the reason why the test fails."""
    lines = (HERE / f"known-failures/{suite}.txt").read_text().splitlines()
    entries = [line.split(maxsplit=1) for line in lines if line and not line.startswith("#")]
    assert all(len(it) == 2 for it in entries), "a known failure has no reason"
    return {name for name, _ in entries}


def named_tests() -> Selection | None:
    """The selection in the variable TESTS, if it is set."""
    prefixes = os.environ.get("TESTS")
    return (lambda name: name.startswith(tuple(prefixes.split(",")))) if prefixes else None


def run_all(suite: str, keys: list[str], run: Callable[[str], list[Result]]) -> list[Result]:
    """Calls `run` for each key, starting in their order, and prints the results."""
    known = known_failures(suite.removeprefix("apache-"))

    def run_and_print(key: str) -> list[Result]:
        results = run(key)
        for test, state, message in results:
            print(f"      {state.lower():7} {test}{' (known)' if test in known else ''} {message:.300}", flush=True)
        return results

    pool = ThreadPoolExecutor(CONCURRENT_TESTS)
    try:
        results = [result for group in pool.map(run_and_print, keys) for result in group]
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
    # The parts of a test are counted separately.
    for label, is_part in ((suite, False), ("parts of its tests", True)):
        if counts := Counter(it.state for it in results if ("/" in it.name) == is_part):
            print(f"      {label}: " + ", ".join(f"{counts[it]} {it.lower()}" for it in ("PASSED", "FAILED", "SKIPPED")))
    # A test skips itself because of our fixed settings and build options, so it runs on no machine.
    assert any(it.state != "SKIPPED" for it in results), "no test ran"
    return results


def assert_only_known_failures(suite: str, results: list[Result]) -> None:
    """Exactly the known failures must fail."""
    known, failed = known_failures(suite), {it.name for it in results if it.state == "FAILED"}
    if named_tests():
        known &= {it.name for it in results}
    assert failed == known, f"failed, not listed: {sorted(failed - known)}\nlisted, did not fail: {sorted(known - failed)}"


def run_logged(cluster: Fixture, log: str, command: list, **environment: str) -> tuple[int, str]:
    """Runs a test program, and returns its exit code and its output without colors."""
    program = cluster.start(command, **environment)
    with suppress(subprocess.TimeoutExpired):
        program.child.wait(TIMEOUT)
    program.kill()
    cluster.programs.remove(program)
    output = re.sub(r"\x1b\[[0-9;]*m", "", program.read("err") + program.read("out"))
    (install.CACHE / "logs").mkdir(exist_ok=True)
    (install.CACHE / f"logs/{log.replace('/', '-')}.log").write_text(output)
    for node in cluster.nodes.values():
        node.assert_running()
    return program.child.returncode, output


def librdkafka_cluster(*settings: str) -> Cluster:
    """The tests expect four partitions in a topic that is created on first use, and Kafka's initial delay."""
    return Cluster("kafka.default-partitions=4", "kafka.group-initial-delay=3s", "storage.checkpoint-interval=5s", *settings)


def librdkafka_tests(directory: Path) -> dict[str, list[str]]:
    """The names of the tests that need a broker, by `NUMBER-SCENARIO`."""
    tests: dict[str, list[str]] = {}
    source = (directory / "source/tests/test.c").read_text()
    for name, flags in re.findall(r"_TEST\((\d\w+),(.*?)(?=_TEST\(|{NULL})", source, re.S):
        # librdkafka itself skips the tests with known issues. Those for Kafka 4.2 test share groups.
        if name != TIMED and not re.search(r"_mock\b|TEST_F_(LOCAL|MANUAL|KNOWN_ISSUE)\b|TEST_BRKVER\(4, 2", f"{name} {flags}"):
            scenario = "noautocreate" if "noautocreate" in flags else "default"
            tests.setdefault(f"{name[:4]}-{scenario}", []).append(name)
    return tests


def prepare_librdkafka(cluster: Fixture) -> None:
    """Creates the tests' settings and the script with which they change topics."""
    (cluster.home / "test.conf").write_text(f"bootstrap.servers={cluster.servers}\ntest.timeout.multiplier=3\n")
    python = [*install.python(HERE / "python/requirements.txt"), HERE / "foreign_topics.py"]
    cluster.add_script("kafka-topics.sh", python)
    # Like Kafka 4.0, Quipu lacks the old versions of requests and records.
    cluster.environment |= {"KAFKA_VERSION": "4.0.0", "KAFKA_PATH": str(cluster.home), "BROKERS": cluster.servers}


def without_topic_creation() -> Cluster:
    return librdkafka_cluster("kafka.create-topics=false")


def librdkafka_passes_its_own_tests(cluster: Cluster, directory: Path) -> None:
    results = run_librdkafka(cluster, without_topic_creation, directory, named_tests() or (lambda _: True), "librdkafka")
    assert_only_known_failures("librdkafka", results)


def depends_on_protocol(directory: Path, name: str) -> bool:
    """Whether a test subscribes or commits offsets. Of a test with parts, only the parts count."""
    test, _, part = name.partition("/")
    if test == "0081_admin":
        # librdkafka runs DescribeConsumerGroups only with the classic protocol.
        return "Group" in part and part != "DescribeConsumerGroups"
    if test == "0103_transactions":
        return bool(part)
    sources = directory.glob(f"source/tests/{test[:4]}-*.c*")
    return any(re.search(rb"subscribe\w*\(|commit(?!_transaction)\w*\(|group_protocol", it.read_bytes()) for it in sources)


def librdkafka_passes_its_own_tests_with_the_consumer_protocol(cluster: Cluster, directory: Path) -> None:
    def is_selected(name: str) -> bool:
        return is_named(name) and depends_on_protocol(directory, name)

    is_named = named_tests() or (lambda _: True)
    results = run_librdkafka(cluster, without_topic_creation, directory, is_selected, "librdkafka-groups", **CONSUMER_PROTOCOL)
    assert_only_known_failures("librdkafka-groups", results)


def run_librdkafka(
    cluster: Fixture, second: Callable[[], Fixture], directory: Path, is_selected: Selection, label: str, **environment: str
) -> list[Result]:
    """`second` returns a cluster that does not create missing topics.

    Each test number gets its own process, because a timeout kills the process.
    """
    tests = librdkafka_tests(directory)
    tests |= {f"0081-default/{it}": [f"0081_admin/{it}"] for it in ADMIN_PARTS}
    tests |= {f"0103-default/{it}": [f"0103_transactions/{it}"] for it in TRANSACTION_PARTS}

    def run(key: str) -> list[Result]:
        number, scenario, *part = re.split("[-/]", key)
        command = [directory / "build/tests/test-runner", "-L", "-p1", "-s", scenario]
        variables = environment | {"TESTS": number} | {"SUBTESTS": f"do_test_{it}:" for it in part}
        code, output = run_logged(clusters[scenario], f"{label}-{key}", command, **variables)
        return [librdkafka_result(name, code, output) for name in tests[key]]

    keys = sorted((key for key, names in tests.items() if any(map(is_selected, names))), reverse=True)
    keys.sort(key=lambda key: (not key.startswith(LONGEST), "/" in key, key.startswith(LAST)))
    with ExitStack() as stack:
        clusters = {"default": cluster}
        if any("noautocreate" in key for key in keys):
            clusters["noautocreate"] = stack.enter_context(second())
        for it in clusters.values():
            prepare_librdkafka(it)
        return run_all(label, keys, run)


def librdkafka_result(name: str, code: int, output: str) -> Result:
    """A test has failed unless it reports otherwise. The summary is lost if the runner aborts."""
    test = name.partition("/")[0]
    if failure := re.search(rf'### Test "{test}[" ].*\n(.*)', output):
        return Result(name, "FAILED", failure[1])
    if end := re.search(rf"(\S+s)\] =+ Test {test} (PASSED|SKIPPED) =", output):
        reason = re.search(rf"^\[{test} .*SKIPPING TEST: (.*)", output, re.M)
        return Result(name, end[2], reason[1] if reason else f"({end[1].lstrip('/')})")
    return Result(name, "FAILED", f"exit code {code}")


def rskafka_cluster() -> Cluster:
    """The tests expect that a missing topic is not created."""
    return Cluster("kafka.create-topics=false")


def rskafka_passes_its_own_tests(cluster: Cluster, directory: Path) -> None:
    assert_only_known_failures("rskafka", run_rskafka(cluster, directory, named_tests() or (lambda _: True), "rskafka"))


def run_rskafka(cluster: Fixture, directory: Path, is_selected: Selection, label: str) -> list[Result]:
    variables = {"TEST_INTEGRATION": "1", "TEST_BROKER_IMPL": "kafka", "KAFKA_CONNECT": cluster.servers}
    variables["LD_LIBRARY_PATH"] = str(directory / "lib")
    tests = [
        f"{file}::{line.removesuffix(': test')}"
        for file in RSKAFKA_TESTS
        for line in cluster.run([directory / file, "--list", "--format=terse"], **variables)
    ]

    def run(name: str) -> list[Result]:
        file, test = name.split("::")
        if "_java_" in test:
            # Without TEST_JAVA_INTEROPT it does nothing and passes. The suites java-3 and java-4 cover that client.
            return [Result(name, "SKIPPED", "it would download Java's client without Maven")]
        command = [directory / file, "--exact", "--nocapture", test]
        code, output = run_logged(cluster, f"{label}-{name}", command, **variables)
        if code != 0:
            panic = re.search(r"panicked at (.*)\n(.*)", output)
            return [Result(name, "FAILED", " ".join(panic.groups()) if panic else f"exit code {code}")]
        # A test that lacks a prerequisite reports that and passes.
        skipped = re.search(r"[Ss]kipping .*", output)
        return [Result(name, "SKIPPED", skipped[0]) if skipped else Result(name, "PASSED")]

    return run_all(label, list(filter(is_selected, tests)), run)
