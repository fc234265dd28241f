"""Compares the topic settings and limits of Quipu with those of Apache Kafka. java/Probe.java has the cases."""

import clients
from foreign_apache import SingleBroker
from node import Fixture, assert_equal, until


def tools() -> tuple[clients.Program, SingleBroker]:
    return clients.java(), SingleBroker()


def outcomes(node: Fixture, java: clients.Program) -> dict[str, str]:
    probe = node.start(java.command("probe"))
    while probe.child.poll() is None:
        printed = probe.read("out")
        until("the next case", lambda: probe.read("out") != printed or probe.child.poll() is not None)
    return dict(line.split("\t") for line in probe.finish())


def settings_and_limits_differ_from_apache_kafka_only_as_listed(node: Fixture, installed: tuple) -> None:
    java, broker = installed
    with broker:
        theirs = outcomes(broker, java)
    ours = outcomes(node, java)
    # Quipu also has the settings that Kafka 4 removed, so only Kafka's cases count.
    different = {case for case in theirs if ours.get(case) != theirs[case]}
    for kind in ("create", "alter", "default", "limit"):
        cases = {case for case in theirs if case.startswith(kind)}
        print(f"{kind}: {len(cases - different)} of {len(cases)} cases agree")
    lines = (clients.HERE / "known-failures/comparison.txt").read_text().splitlines()
    known = {line.split("  ")[0] for line in lines if not line.startswith("#")}
    for case in sorted(different ^ known):
        print(f"{case}: Kafka {theirs.get(case)}, Quipu {ours.get(case)}")
    assert_equal(different ^ known, set())
