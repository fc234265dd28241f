"""Runs the rows of bin_table.py against Quipu or Apache Kafka.

Each row is a test that is named after its command, so `--only 'kafka-topics --list'` selects it.
"""

import re
from typing import Callable

import foreign_build
import install
from bin_run import PROGRAMS, Run
from bin_table import ROWS, Expected, Row
from clients import HERE
from foreign_apache import ApacheKafka
from node import ROOT, WAIT, Fixture, Process, assert_equal, until

# How programs report a problem without changing their status.
HIDDEN_ERROR = "^Error|^Skip getting offsets|unmatched checksum|Exiting before consuming"


def tools() -> list:
    install.activate(HERE / "python/requirements.txt")
    return foreign_build.apache_kafka()


def apache_kafka() -> ApacheKafka:
    cluster = ApacheKafka()
    cluster.settings |= {"group.initial.rebalance.delay.ms": 0, "share.coordinator.state.topic.num.partitions": 1}
    return cluster


def output(program: Process, *streams: str) -> str:
    """The lines that are not empty, with single spaces between their words."""
    lines = (line.split() for stream in streams for line in program.read(stream).splitlines())
    return "\n".join(" ".join(words) for words in lines if words)


def check_output(run: Run, program: Process, expected: Expected) -> None:
    pattern = re.compile(run.fill(expected.pattern), re.M)
    if expected.status is None:
        until(f"the output {pattern.pattern}", lambda: program.assert_running() or pattern.search(output(program, "out")))
    else:
        program.child.wait(WAIT)

    everything = output(program, "out", "err")
    assert program.child.poll() == expected.status, f"the status is {program.child.poll()} after:\n{everything:.2000}"
    text = everything if expected.is_error else output(program, "out")
    assert pattern.search(text), f"expected {pattern.pattern} in:\n{text:.2000}"
    assert expected.is_error or not re.search(HIDDEN_ERROR, everything, re.M), f"an error in:\n{everything:.2000}"


def check_row(run: Run, row: Row) -> None:
    is_apache = isinstance(run.cluster, ApacheKafka)
    expected = row.expected if is_apache else row.quipu or row.expected
    if row.given:
        row.given(run)
    if is_apache:
        for command in row.on_apache:
            run.start(command).finish()

    program = run.start(row.command)
    if row.while_running:
        row.while_running(run, program)
    check_output(run, program, expected)
    if row.effect and not expected.is_error:
        run.until("the effect", lambda: row.effect(run))


def as_test(number: int, row: Row) -> Callable:
    def test(cluster: Fixture, java: list) -> None:
        with Run(cluster, java, f"row{number:03}") as run:
            check_row(run, row)

    test.__name__ = f"row{number:03} {row.command}"
    return test


def the_reference_names_each_program_with_a_command_of_quipu(cluster: Fixture, _: list) -> None:
    section = (ROOT / "docs/reference/kafka.md").read_text().split("## Kafka's tools\n")[1].split("\n## ")[0]
    documented = set()
    for programs, commands in re.findall(r"^\| (`[^|]+) \|[^|\n]+\|([^|\n]+)\|$", section, re.M):
        assert "`quipu " in commands, f"the reference has no command for {programs}"
        documented.update(re.findall(r"`(\S+)\.sh`", programs))
    assert_equal(documented, set(PROGRAMS))
    assert_equal({row.command.split()[0] for row in ROWS}, set(PROGRAMS))
    for command in set(re.findall("`quipu ([^`]+)`", section)):
        cluster.quipu(*command.split(), "--help")


ROW_TESTS = [as_test(number, row) for number, row in enumerate(ROWS, 1)]
TESTS = [the_reference_names_each_program_with_a_command_of_quipu, *ROW_TESTS]
