"""Runs the Kafka examples of the README and of the guide, and the Kafka programs in examples/."""

import json
import re
from datetime import datetime, timezone

import install
from clients import Kcat, Program
from cluster import Cluster
from node import ROOT, Node, assert_equal, until

HEALTHCARE = ROOT / "examples/kafka/python"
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


def healthcare() -> list:
    return [*install.python(HEALTHCARE / "requirements.txt"), "-B"]


def the_healthcare_platform_works_while_a_node_is_killed(cluster: Cluster, python: list) -> None:
    def run(program: str, *arguments: str, stdin: str = "", **variables: str) -> list[str]:
        return cluster.run([*python, HEALTHCARE / program, *arguments], stdin, **variables)

    def patients(numbers: range) -> str:
        return "".join(f"tenant-{n % 20},P-{n},Patient {n},1985-12-10\n" for n in numbers)

    def replay(*arguments: str) -> list[str]:
        states = map(json.loads, run("replay.py", "tenant-1", *arguments))
        return [it["patient_id"] for it in states]

    topic = "healthtech.patient.events"
    run("create_topics.py")
    service = cluster.start([*python, HEALTHCARE / "fhir_service.py"])
    run("prm_service.py", "--batch", stdin=patients(range(100)))
    until("the first patients", lambda: cluster.committed("fhir-service") == 100)

    # Kill the coordinator of the service's group while patients are being registered.
    victim = cluster.query("group", "describe", "fhir-service")["coordinator"]
    registration = cluster.start([*python, HEALTHCARE / "prm_service.py"], patients(range(100, 600)))
    until("the registration to start", lambda: registration.read("out"))
    cluster.kill(victim)
    assert_equal(registration.finish(), [f"P-{n}: published" for n in range(100, 600)])

    # A service that knows only the killed node opens its circuit, and sends its outbox later.
    since = datetime.now(timezone.utc).isoformat()
    unreachable = {"KAFKA_SERVERS": cluster.brokers[victim], "DELIVERY_TIMEOUT_MS": "100"}
    saved = run("prm_service.py", stdin=patients(range(600, 607)), **unreachable)
    assert_equal([line.endswith("the circuit is open") for line in saved], [False] * 5 + [True] * 2)
    run("prm_service.py", "--batch", stdin=(cluster.home / "outbox.csv").read_text())
    run("prm_service.py", stdin="tenant-0,P-invalid,Patient,yesterday\n")

    # 607 patients and the invalid one.
    assert_equal(len(cluster.events(topic)), 608)
    until("all events", lambda: cluster.committed("fhir-service") == 608)
    assert_equal(sorted(service.lines()), sorted(f"stored P-{n}" for n in range(607)))
    letters = cluster.events("healthtech.dlq.patient")
    assert_equal({it["value"]["payload"]["patient_id"] for it in letters}, {"P-invalid"})
    assert_equal(replay(), [f"P-{n}" for n in range(1, 607, 20)])
    assert_equal(replay(since), ["P-601"])
