"""Flows: their data and their failures."""

import asyncio
import json
import time
from collections import Counter

import pytest
from node import ROOT, WAIT, until
from quipu import Bus, Reject

HEALTHCARE = ROOT / "examples/healthcare"


def apply(cluster, flow, *steps, **fields):
    cluster.quipu("flow", "apply", "-", stdin=json.dumps({"flow": flow, "steps": steps, **fields}))


def play(name, *actions, **input):
    """Runs a worker with these actions until a new instance has ended, and returns that instance."""
    bus = Bus("ward")
    flow = bus.flow(name)
    for action in actions:
        flow.action(action)

    with bus.running():
        key = flow.start(input, tenant="north")
        flow.wait(key, timeout=WAIT)
    return flow.get(key)


def test_an_admission_with_the_documented_rights_has_each_effect_once_when_its_leader_is_killed(cluster):
    def events(store):
        return [it for it in cluster.events(store) if it["key"] == "P-7"]

    flow = "flow.patient-admission"
    working = [f"publish:{flow}.events", f"subscribe:{flow}.events", f"subscribe:{flow}.definition"]
    starter = cluster.login("clerk", f"request:{flow}.events/start")
    deployer = cluster.login("deployer", *(f"{it}:{flow}.*" for it in ("create", "publish", "subscribe", "join")))
    ward = cluster.login("ward", *working, f"join:{flow}.*", "publish:admissions", "create:admissions")
    cluster.run(["quipu", "flow", "apply", HEALTHCARE / "admission.yaml"], **deployer)
    definition = cluster.events(f"{flow}.definition")[-1]["value"]
    assert (definition["name"], len(definition["steps"])) == ("Patient Admission Workflow", 4)
    assert definition["description"] == "Complete patient admission process"

    clerk = cluster.python(HEALTHCARE / "admission.py", "north", "P-7", "east", **starter)
    until("the start", lambda: "P-7" in str(cluster.query("flow", "list", "patient-admission")))
    admission = {"patient_id": "P-7", "ward_id": "east"}
    assert Bus("clerk").flow("patient-admission").start(admission, key="P-7", tenant="north") == "P-7"
    instance = cluster.query("flow", "get", "patient-admission/P-7")
    assert (instance["state"], instance["tenant"]) == ("PENDING", "north")

    leader = cluster.leader_of(f"{flow}.events", events(f"{flow}.events")[0]["partition"])
    worker = cluster.python(HEALTHCARE / "admission_worker.py", "2", **ward)
    until("the second step", lambda: "P-7: AdmissionCreated" in worker.lines())
    cluster.kill(leader)
    assert clerk.finish() == ["Workflow state: COMPLETED"]
    effects = [dict(it["headers"])["ce_type"] for it in events("admissions")]
    assert effects == ["BedHeld", "AdmissionCreated", "BedAssigned", "WardNotified"]
    history = Counter(it["type"] for it in cluster.query("flow", "get", "patient-admission/P-7")["history"])
    assert [history[it] for it in ("FlowStarted", "StepSucceeded", "FlowCompleted")] == [1, 4, 1]


def test_steps_are_undone_in_reverse_with_their_data_and_a_consumer_sees_it(cluster):
    def do(input, task):
        calls.append((task.step, input | task.outputs))
        if task.step == "four":
            raise Reject("no bed")
        return task.step.upper()

    def undo(input, task):
        calls.append((f"undo {task.step} of {input['patient']}", task.step_output))

    steps = [{"id": it, "action": "do", "compensation": "undo"} for it in ("one", "two")]
    steps += [{"id": "three", "action": "do", "compensation": "none"}, {"id": "four", "action": "do"}]
    apply(cluster, "transfer", *steps)
    calls = []
    assert play("transfer", do, undo, patient="P").state == "COMPENSATED"
    assert calls[:2] == [("one", {"patient": "P"}), ("two", {"patient": "P", "one": "ONE"})]
    assert calls[4:] == [("undo two of P", "TWO"), ("undo one of P", "ONE")]
    seen = [(it["value"]["type"], it["value"].get("step")) for it in cluster.events("flow.transfer.events")]
    undone = [("StepCompensated", it) for it in ("two", "one")]
    assert [it for it in seen if "Compens" in it[0]] == [
        ("CompensationStarted", None),
        *undone,
        ("FlowCompensated", None),
    ]

    apply(cluster, "transfer", *steps, compensation=False)
    calls = []
    paused = play("transfer", do, undo, patient="P")
    assert paused.state == "PAUSED"
    assert Bus("operator").flow("transfer").cancel(paused.key) == "FAILED"
    assert [it[0] for it in calls] == ["one", "two", "three", "four"]


def test_a_step_that_exceeds_thirty_seconds_fails_and_is_undone(cluster):
    async def hang(input):
        await asyncio.sleep(WAIT)

    def undo(input):
        undone.append(time.monotonic() - began)

    apply(cluster, "slow", {"id": "beds", "action": "hang", "compensation": "undo", "timeout": "30s", "attempts": 1})
    began, undone = time.monotonic(), []
    instance = play("slow", hang, undo)
    assert instance.state == "COMPENSATED" and "timeout of 30 s" in instance.error
    assert len(undone) == 1 and undone[0] >= 30


def test_a_worker_with_an_action_that_the_flow_does_not_name_is_rejected(cluster):
    apply(cluster, "discharge", {"id": "letter", "action": "write_letter"})
    bus = Bus("ward")
    bus.flow("discharge").action("write_leter")(lambda input: None)
    pytest.raises(ValueError, bus.run).match("write_leter")
