"""Transactions of Kafka's clients and frameworks. These tests also run against Apache Kafka."""

import collections
import shutil
import signal
from typing import Callable

import clients
import install
from clients import HERE, Kcat, Program
from cluster import NODES, Cluster
from foreign_apache import ApacheKafka
from foreign_tools import configure_worker, http
from node import WAIT, Process, assert_equal, until

Nodes = Cluster | ApacheKafka
# Converts the acknowledged lines of `count` into the expected lines `key value` of the output.
Transform = Callable[[list[str]], list[str]]


def spring() -> Program:
    return Program(install.java(HERE / "with_spring"), "Copy")


def flink() -> Program:
    return Program(install.java(HERE / "with_flink"), "Copy")


def readers() -> dict[str, Program | Kcat]:
    others = {it.__name__: it() for it in (Kcat, clients.confluent, clients.kafka_python, clients.kafkajs, clients.franz_go)}
    return others | {"java-3": clients.java_3(), "java-4": clients.java()}


def login(cluster: Nodes, user: str, *rules: str) -> dict[str, str]:
    return cluster.token_login(user, *rules) if cluster.secure else {}


def wait_for_no_lag(cluster: Nodes, group: str) -> None:
    """Apache Kafka counts markers as lag, so this checks only Quipu."""
    if isinstance(cluster, Cluster):
        until(f"lag 0 in {group}", lambda: {it["lag"] for it in cluster.positions(group)} == {0})


def copies(acks: list[str]) -> list[str]:
    return [f"{partition} copy of line {number}" for partition, number, *_ in map(str.split, acks)]


def by_key(lines: list[str]) -> list[str]:
    """The sort is stable, so the lines of each key keep their order."""
    return sorted(lines, key=lambda it: it.partition(" ")[0])


def assert_same(actual: list[str], expected: list[str]) -> None:
    surplus, missing = (collections.Counter(a) - collections.Counter(b) for a, b in [(actual, expected), (expected, actual)])
    assert not surplus and not missing, f"surplus: {surplus!r:.1000}\nmissing: {missing!r:.1000}"
    assert by_key(actual) == by_key(expected), "the order has changed"


class Pipeline:
    """Writes continuously to NAME-in, and reads the committed records that a program writes to NAME-out."""

    def __init__(self, cluster: Nodes, name: str, transform: Transform = copies, partitions: int = 3):
        self.cluster, self.name, self.transform = cluster, name, transform
        cluster.wait_healthy()
        for topic in ("in", "out"):
            cluster.create_topic(f"{name}-{topic}", partitions)
        tester = login(cluster, f"{name}-tester", f"publish:{name}-in", f"subscribe:{name}-out")
        self.writer = cluster.start(clients.confluent().command("count", f"{name}-in", "key", "line ", "0.02"), **tester)
        options = ["-C", "-q", "-u", "-t", f"{name}-out", "-f", r"%k %s\n", "-Xreconnect.backoff.max.ms=1000"]
        self.kcat = [*Kcat().command(cluster, tester), *options]
        self.reader = cluster.start(self.kcat)

    def wait_for(self, program: Process, acks: list[str]) -> None:
        expected = set(self.transform(acks))
        until(f"{len(expected)} records", lambda: program.assert_running() or expected <= set(self.reader.lines()))

    def catch_up(self, program: Process) -> None:
        """Waits until the program has committed input that was written after this call began."""
        before = len(self.writer.lines())
        self.wait_for(program, until("new input", lambda: len(acks := self.writer.lines()) > before + 10 and acks))

    def kill_in_turn(self, start: Callable[[], Process], hold: Callable[[Process], None] = lambda _: None) -> Process:
        """Kills each node once, and so every coordinator and leader. The program is killed while each node is down.

        `hold` brings the program to a chosen point before the first and the last of its kills.
        """
        program = start()
        for node in NODES:
            self.catch_up(program)
            self.cluster.kill(node)
            self.catch_up(program)
            if node != NODES[1]:
                hold(program)
            program.kill()
            (self.cluster.home / "hold").unlink(missing_ok=True)
            program = start()
            self.cluster.start_node(node)
            self.cluster.wait_healthy()
        return program

    def hold(self, program: Process) -> list[str]:
        """Makes the program wait inside a transaction, and returns the fields of its line `holding …`."""
        (self.cluster.home / "hold").touch()
        line = until("an open transaction", lambda: [it for it in program.lines() if it.startswith("holding")])[0]
        return line.split(maxsplit=2)

    def uncommitted(self) -> list[str]:
        """The output with the records of open and aborted transactions."""
        return self.cluster.run([*self.kcat, "-e", "-Xisolation.level=read_uncommitted"])

    def assert_exact(self, program: Process, has_group: bool = True) -> int:
        """Ends the input and checks the output. Returns the number of aborted records."""
        self.catch_up(program)
        (self.cluster.home / f"{self.name}-in.stop").touch()
        acks = self.writer.finish()
        self.wait_for(program, acks)
        if has_group:
            wait_for_no_lag(self.cluster, self.name)
        expected = self.transform(acks)
        assert_same(self.cluster.run([*self.kcat, "-e"]), expected)
        assert_same(self.reader.lines(), expected)
        if isinstance(self.cluster, Cluster):
            assert_same([f"{it['key'] or ''} {it['value']}" for it in self.cluster.events(f"{self.name}-out")], expected)
        aborted = len(self.uncommitted()) - len(expected)
        print(f"      {len(expected)} records committed, {aborted} aborted", flush=True)
        return aborted


def copier(cluster: Nodes, client: Program, name: str) -> Callable[..., Process]:
    """A function that starts `copy` with the least rights."""
    rights = login(cluster, name, f"subscribe:{name}-in", f"publish:{name}-out", f"join:{name}*")
    return lambda id="a": cluster.start(client.command("copy", name, f"{name}-{id}"), **rights)


def a_copy_is_exact_while_the_program_and_each_node_are_killed(cluster: Nodes, client: Program) -> None:
    pipeline = Pipeline(cluster, "killed")
    program = pipeline.kill_in_turn(copier(cluster, client, "killed"), pipeline.hold)
    assert pipeline.assert_exact(program) > 0, "no transaction was aborted"


def replace_paused(cluster: Nodes, client: Program, name: str, id: str) -> tuple[Pipeline, Process, Process]:
    """Pauses a copy inside a transaction, and resumes it after a successor with this id has committed."""
    pipeline, start = Pipeline(cluster, name), copier(cluster, client, name)
    paused = start()
    pipeline.catch_up(paused)
    pipeline.hold(paused)
    paused.child.send_signal(signal.SIGSTOP)
    (cluster.home / "hold").unlink()
    successor = start(id)
    until("a commit of the successor", lambda: "committed" in successor.lines())
    paused.child.send_signal(signal.SIGCONT)
    return pipeline, paused, successor


def a_paused_copy_is_fenced_by_a_successor_with_its_id(cluster: Nodes, client: Program) -> None:
    pipeline, paused, successor = replace_paused(cluster, client, "same", "a")
    assert paused.child.wait(WAIT) != 0 and "fenced" in paused.read("err").lower(), "the paused copy was not fenced"
    assert pipeline.assert_exact(successor) > 0, "no transaction was aborted"


def a_paused_copy_cannot_commit_after_it_lost_its_partitions(cluster: Nodes, client: Program) -> None:
    pipeline, paused, successor = replace_paused(cluster, client, "other", "b")
    results = until("the end of the transaction", lambda: (it := paused.lines())[it.index("holding") + 1 :])
    assert_equal(results[0], "aborted")
    assert pipeline.assert_exact(successor) > 0, "no transaction was aborted"


def a_word_count_is_exact_while_the_application_and_each_node_are_killed(cluster: Nodes, runtime: list) -> None:
    """The application loses its state directory, and with it its transactional id, at each kill."""

    def counts(acks: list[str]) -> list[str]:
        words = collections.Counter(word for it in acks for word in ("line", it.split()[1]))
        return [f"{word} {count}" for word, total in words.items() for count in range(1, total + 1)]

    def start() -> Process:
        shutil.rmtree(cluster.home / "state", ignore_errors=True)
        return cluster.start([*runtime, "WordCount", "words", "exactly_once_v2"])

    def hold(program: Process) -> None:
        record = " ".join(pipeline.hold(program)[1:])
        until("the uncommitted count", lambda: record in pipeline.uncommitted())

    pipeline = Pipeline(cluster, "words", counts)
    assert pipeline.assert_exact(pipeline.kill_in_turn(start, hold)) > 0, "no transaction was aborted"


def connect_reads_each_line_once_while_the_worker_and_each_node_are_killed(cluster: Nodes, connect: list) -> None:
    """The source file is the growing output of `count`."""
    pipeline = Pipeline(cluster, "file", lambda acks: [f" {it}" for it in acks], partitions=1)
    address = configure_worker(cluster, {"exactly.once.source.support": "enabled"})
    connector = {
        "connector.class": "FileStreamSource",
        "exactly.once.support": "required",
        "file": str(pipeline.writer.files / "out"),
        "topic": "file-out",
    }
    workers: list[Process] = []

    def start() -> Process:
        workers.append(cluster.start([*connect, "worker.properties"]))
        if len(workers) == 1:
            until("the connector", lambda: http(workers[0], f"http://{address}/connectors/file/config", connector))
        return workers[-1]

    pipeline.assert_exact(pipeline.kill_in_turn(start), has_group=False)


def restore_flink(cluster: Nodes, job: Program, naming: str) -> None:
    def checkpoints() -> dict[int, str]:
        return {int(it.parent.name[4:]): it.parent.as_uri() for it in cluster.home.glob(f"{name}/*/chk-*/_metadata")}

    def start() -> Process:
        latest = [path for _, path in sorted(checkpoints().items())[-1:]]
        return cluster.start(job.command(name, naming, *latest))

    def hold(program: Process) -> None:
        _, checkpoint, record = pipeline.hold(program)
        until("the checkpoint", lambda: int(checkpoint) in checkpoints())
        assert record not in cluster.run([*pipeline.kcat, "-e"]), "the checkpoint's transaction is already committed"

    name = naming.lower()
    pipeline = Pipeline(cluster, name)
    pipeline.assert_exact(pipeline.kill_in_turn(start, hold))


def flink_commits_the_transaction_of_a_restored_checkpoint(cluster: Nodes, job: Program) -> None:
    restore_flink(cluster, job, "INCREMENTING")


def flink_also_does_so_with_a_pool_of_transactional_ids(cluster: Nodes, job: Program) -> None:
    """With a pool, Flink finds the transactions to abort by DescribeProducers and ListTransactions."""
    restore_flink(cluster, job, "POOLING")


def every_reader_skips_many_aborted_transactions_and_a_large_one(cluster: Nodes, programs: dict) -> None:
    cluster.create_topic("mixed", 1)
    expected = cluster.run(programs["confluent"].command("abort", "mixed"))
    kcat = [*Kcat().command(cluster, {}), "-C", "-q", "-e", "-t", "mixed", "-f", r"%o %s\n"]
    expected.sort(key=lambda it: int(it.split()[0]))
    # A reader may start before, inside or after the first 1,000 aborted transactions.
    for index in (0, len(expected) // 2, -2):
        assert_equal(cluster.run([*kcat, "-o", expected[index].split()[0]]), expected[index:])
    if isinstance(cluster, Cluster):
        assert_equal([f"{it['offset']} {it['value']}" for it in cluster.events("mixed")], expected)
    else:
        # Apache Kafka leaves the filtering to the client, and KafkaJS shows aborted records of interleaved transactions.
        programs = {name: it for name, it in programs.items() if name != "kafkajs"}
    cluster.environment["KAFKA_READ_COMMITTED"] = "1"
    for name, client in programs.items():
        consumer = client.consume(cluster, name, ["mixed"])
        until(f"the records in {name}", lambda: len(consumer.lines()) >= len(expected))
        wait_for_no_lag(cluster, name)
        assert_equal((name, [f"{it[2]} {it[5]}" for it in (line.split("\t") for line in consumer.lines())]), (name, expected))
        consumer.kill()


def a_transaction_commits_aborts_and_is_fenced(node: Nodes, client: Program) -> None:
    node.create_topic("ledger", 1)
    node.run(client.command("transactions", "ledger"))


def a_producer_aborts_and_continues_after_a_timeout(cluster: Cluster, client: Program) -> None:
    """It does not run against Apache Kafka, which raises the epoch itself with `transaction.version` 2."""
    cluster.create_topic("slow", 2)
    cluster.run(client.command("timeout", "slow"))
    until("only the committed records", lambda: [it["value"] for it in cluster.events("slow")] == ["first", "second", "third"])


COPY = [
    a_copy_is_exact_while_the_program_and_each_node_are_killed,
    a_paused_copy_is_fenced_by_a_successor_with_its_id,
    a_paused_copy_cannot_commit_after_it_lost_its_partitions,
]
FLINK = [flink_commits_the_transaction_of_a_restored_checkpoint, flink_also_does_so_with_a_pool_of_transactional_ids]
