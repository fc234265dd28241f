"""Runs the Kafka examples of the README and of the guide, and the Kafka programs in examples/."""

import re

import install
from clients import Kcat, Program
from node import ROOT, Node, assert_equal, until

POLICY_UPDATES = ROOT / "examples/kafka/javascript"


def first_block(node: Node, page: str, heading: str, language: str) -> str:
    """The first code block in a language below a heading, with the node's address instead of the default one."""
    section = (ROOT / page).read_text(encoding="utf-8").split(f"# {heading}\n")[1]
    block = re.search(f"^```{language}\n(.*?)^```", section, re.DOTALL | re.MULTILINE)[1]
    return block.replace("127.0.0.1:9092", node.servers)


def the_commands_of_the_guide_print_what_is_shown(node: Node, _: Kcat) -> None:
    block = first_block(node, "docs/how-to/kafka-clients.md", "Use Kafka clients", "console")
    start, *steps = (it.splitlines() for it in re.split(r"^\$ ", block, flags=re.M)[1:])
    assert start[0].startswith("quipu dev ") and len(steps) >= 3, (start, steps)
    assert f"kafka {node.servers}" in node.nodes[1].read("err"), "quipu dev does not print its Kafka address"
    for command, *shown in steps:
        assert_equal(node.run(["bash", "-o", "pipefail", "-c", command]), shown)


def the_readme_program_reads_its_event(node: Node, client: Program) -> None:
    program = first_block(node, "README.md", "From Kafka clients", "python")
    assert_equal(node.run([*client.runtime, "-c", program]), ['permit-1 {"amount":120}'])
    assert_equal(node.committed("mailer"), 1)


def policy_updates() -> list:
    return install.node(POLICY_UPDATES / "package.json")


def every_service_gets_every_policy_update(node: Node, runtime: list) -> None:
    def update(policy: str, title: str) -> None:
        node.run([*runtime, POLICY_UPDATES / "eventPublisher.js", policy, title])

    names = ("ui", "sync", "monitor")
    services = {name: node.start([*runtime, POLICY_UPDATES / "eventSubscriber.js", name]) for name in names}
    update("P-1", "Parking")
    until("the first update", lambda: all(node.committed(name) == 1 for name in names))
    assert_equal(services["sync"].lines(), ["pushed P-1: Parking"])

    services["sync"].kill()
    update("P-2", "")
    update("P-3", "Permits")
    services["sync"] = node.start([*runtime, POLICY_UPDATES / "eventSubscriber.js", "sync"])
    until("all updates", lambda: all(node.committed(name) == 3 for name in names))
    assert_equal(services["sync"].lines(), ["pushed P-3: Permits"])
    for name in ("ui", "monitor"):
        assert_equal(re.findall(r"P-\d", "\n".join(services[name].lines())), ["P-1", "P-2", "P-3"])
    (letter,) = node.events("policy.updated.dlq")
    assert_equal(letter["value"]["id"], "P-2")
    assert_equal(dict(letter["headers"]), {"service": "sync", "error": "policy P-2 has no title"})
