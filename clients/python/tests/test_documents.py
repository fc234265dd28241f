"""Runs the programs in examples/ and in the guides."""

import re

import pytest
from node import ROOT, until
from quipu import EventStore, publish

EXAMPLES = ROOT / "examples"


def blocks(page):
    return re.findall(r"```python\n(.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)


def test_the_guide(cluster):
    first, publisher, consumer, test = blocks(ROOT / "docs/how-to/python.md")
    sms, prm = cluster.python("-c", first), cluster.python("-c", consumer)
    until("the first fee", sms.lines)
    assert cluster.python("-c", publisher).finish() == ["handled"]
    assert sms.stop() == ["the fee is now 120", "the fee is now 140"]
    cluster.wait_settled("patient.events")
    assert prm.stop() == ["P-1 1985-12-10"]
    assert cluster.dead_letters("patient.events", "meta-service") == [({"patient_id": "P-2"}, "prm")]
    (cluster.home / "test_fees.py").write_text(test)
    cluster.python("-m", "pytest", "test_fees.py").finish()
    assert len(cluster.events("fees")) == 3


def test_cases_filed_during_an_outage_are_evaluated_once(cluster):
    topic = "court.case.filed"
    for case in ("CASE-123", "CASE-124"):
        cluster.python(EXAMPLES / "court-cases/court_filing.py", case, "JUV-9").finish()
        publish(topic, event=cluster.events(topic)[0]["value"])
        service = cluster.python(EXAMPLES / "court-cases/youth_eval.py")
        cluster.wait_settled(topic)
        assert service.lines() == [f"{case}: risk 47"]
        service.kill()


def test_every_service_gets_every_policy_update(cluster):
    names = ("sync", "ui")
    services = [cluster.python(EXAMPLES / "policy-updates/event_subscriber.py", QUIPU_SERVICE=it) for it in names]
    for policy in (("P-1", ""), ("P-2", "Parking")):
        cluster.python(EXAMPLES / "policy-updates/event_publisher.py", *policy).finish()
    cluster.wait_settled("policy.updated", queues=2)
    assert [it.stop() for it in services] == [["policy changed: P-2"]] * 2
    letters = cluster.dead_letters("policy.updated", "group", "attempts", "error")
    assert sorted(it[1:] for it in letters) == [(it, "3", "policy P-1 has no title") for it in names]


def test_a_fee_is_texted_and_audited(cluster):
    audit = cluster.python(EXAMPLES / "permit-fees/audit_stream.py")
    until("the report of the missing topic", lambda: "UNKNOWN_TOPIC" in audit.read("err"))
    sms = cluster.python(EXAMPLES / "permit-fees/sms_worker.py")
    cluster.python(EXAMPLES / "permit-fees/update_fee.py", "135").finish()
    cluster.wait_settled("FeeUpdated")
    assert sms.stop() == ["Permit fee is now $135."]
    assert until("the audit", audit.lines)[0].endswith(" 135")


@pytest.mark.parametrize("page, name, printed", [("event-store", "stays", "3 1"), ("sagas", "orders", "COMPLETED")])
def test_the_program_and_the_unit_test_of_a_guide(cluster, page, name, printed):
    program, test = blocks(ROOT / f"docs/how-to/{page}.md")
    (cluster.home / f"{name}.py").write_text(program)
    (cluster.home / f"test_{name}.py").write_text(test)
    assert cluster.python(f"{name}.py").finish()[-1] == printed
    cluster.python("-m", "pytest", f"test_{name}.py", QUIPU_TOKEN="").finish()


def test_the_saga_of_the_tutorial(cluster):
    (program,) = blocks(tutorial := ROOT / "docs/tutorial.md")
    (cluster.home / "trip.py").write_text(program)
    part = tutorial.read_text(encoding="utf-8").split("\n## A saga")[1]
    commands = re.findall(r"^\$ (quipu flow .*|python .*)\n((?:[^$`].*\n)*)", part, re.MULTILINE)
    assert len(commands) >= 9
    for command, shown in commands:
        pattern = ".*".join(re.escape(it.strip()) for it in " ".join(shown.split()).split("…"))

        def is_shown(lines):
            print(*lines, sep="\n")
            return re.fullmatch(pattern, " ".join(" ".join(lines).split()))

        if command.startswith("python"):
            worker = cluster.python("trip.py")
            until(command, lambda: is_shown(worker.lines()))
            continue
        if "# after the kill" in command:
            worker.kill()
        until(command, lambda: is_shown(cluster.run(["sh", "-c", command])))


def test_the_healthcare_platform_continues_after_its_worker_and_a_node_are_killed(cluster):
    def start(token, program, *arguments):
        return cluster.python(EXAMPLES / f"healthcare/{program}.py", *arguments, QUIPU_TOKEN=token)

    flow = "flow.patient-admission"
    starting = [f"publish:{flow}.events", f"subscribe:{flow}.events", f"subscribe:{flow}.definition"]
    deployer = cluster.token("deployer", *(f"{it}:{flow}.*" for it in ("create", "publish", "subscribe", "join")))
    clerk = cluster.token("clerk", *starting)
    ward = cluster.token("ward", *starting, f"join:{flow}.*", "publish:admissions", "create:admissions")
    registry = cluster.token("registry", *(f"{it}:patients*" for it in ("create", "publish", "subscribe")))
    until("the definition", (worker := start(deployer, "admission_worker")).lines)
    worker.kill()
    cluster.quipu("queue", "set", f"{flow}.check_beds", f"--topic={flow}.events", "--lock=5s")
    start(registry, "event_store", "north", "P-1", "a@example.com").finish()

    # The worker dies after the effects of the first step, and before their results.
    worker = start(ward, "admission_worker", "600")
    admissions = [start(clerk, "admission", "north", *it) for it in (("P-1", "east"), ("P-2", "closed"))]
    until("both holds", lambda: {"P-1: BedHeld", "P-2: BedHeld"} <= set(worker.lines()))
    worker.kill()
    worker = start(ward, "admission_worker", "0.5")
    until("the second step", lambda: "P-1: AdmissionCreated" in worker.lines())
    cluster.kill(1)
    try:
        assert [it.finish()[1].split()[-1] for it in admissions] == ["COMPLETED", "COMPENSATED"]
        assert [
            [it.event_type for it in EventStore("admissions").get_events(patient)] for patient in ("P-1", "P-2")
        ] == [
            ["BedHeld", "AdmissionCreated", "BedAssigned", "WardNotified"],
            ["BedHeld", "AdmissionCreated", "BedUnassigned", "AdmissionCancelled", "BedReleased"],
        ]
        assert start(registry, "event_store", "north", "P-1", "b@example.com").finish() == [
            "P-1 already exists, at version 2",
            "John Doe <b@example.com> at version 3",
            *(f"Replaying: Patient{it}" for it in ("Created", "Updated", "Updated")),
        ]
        worker.stop()
    finally:
        cluster.start_node(1)
        cluster.wait_healthy()
