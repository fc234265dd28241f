"""Runs the programs in examples/ and in the guide."""

import re

from node import ROOT, until
from quipu import publish

EXAMPLES = ROOT / "examples"


def test_the_guide(cluster):
    guide = (ROOT / "docs/how-to/python.md").read_text(encoding="utf-8")
    first, publisher, consumer, test = re.findall(r"```python\n(.*?)```", guide, re.DOTALL)
    sms, prm = cluster.python("-c", first), cluster.python("-c", consumer)
    until("the first fee", sms.lines)
    assert cluster.python("-c", publisher).finish() == ["handled"]
    assert sms.stop() == ["the fee is now 120", "the fee is now 140"]
    cluster.wait_settled("patients")
    assert prm.stop() == ["P-1 1985-12-10"]
    assert cluster.dead_letters("patients", "meta-service") == [({"patient_id": "P-2"}, "prm")]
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
