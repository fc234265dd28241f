"""`quipu rules run`: the files of the complaints scenario, conditions, edits, rights, metrics, schedules."""

import json
import time
from datetime import datetime
from urllib.request import urlopen

from node import ROOT, until
from quipu import Bus

bus = Bus("scenarios")

FILES = {
    "rules": ("ComplaintFiled", "SendAcknowledgment", "AssignInvestigator"),
    "admissions": ("ApplicationSubmitted", "RunEligibilityCheck", "ScheduleInterview"),
    "licensing": ("CasinoAuditCompleted", "GenerateReport", "NotifyTribeCouncil"),
    "legislation": ("BillSigned", "UpdateStatutes", "AlertAgencies", "ArchivePDF"),
}


def start_rules(cluster, file, topics, *options, **login):
    command = ["quipu", "rules", "run", file, f"--group={file.stem}", *options]
    if topics:
        command.append(f"--topic={topics}")
    process = cluster.start(command, **cluster.service | login)
    wait_logged(process, "joined")
    return process


def wait_logged(process, text):
    until(repr(text), lambda: process.assert_running() or text in process.read("err"))


def test_each_file_turns_its_own_trigger_into_its_commands(cluster):
    for trigger, *_ in FILES.values():
        bus.publish({"type": trigger, "id": f"id-{trigger}"}, topic="agency.v1", type=trigger, id=f"id-{trigger}")
    for name, (trigger, *commands) in FILES.items():
        rules = start_rules(cluster, ROOT / f"examples/complaints/{name}.yml", "agency.v1", "--from=start")
        cluster.wait_committed(name, len(FILES), rules)
        for command in commands:
            assert [it["value"] for it in cluster.events(command)] == [{"type": command, "id": f"id-{trigger}"}]


def test_two_topics_start_one_flow_and_an_edit_acts_within_a_second_but_not_on_running_instances(cluster):
    def define(*signals):
        steps = [{"id": it, "signal": it, "timeout": "1h"} for it in signals]
        cluster.quipu("flow", "apply", "-", stdin=json.dumps({"flow": "inquiry", "steps": steps}))

    def write_rules(limit):
        start = {"flow": "inquiry", "key": "event.data.amount"}
        rule = {"from": ["claims", "tips"], "if": f"event.data.amount > {limit}", "then": [start]}
        file.write_text(json.dumps([rule | {"when": it} for it in ("ClaimFiled", "TipReceived")]))

    def instances(published):
        cluster.wait_committed("inquiries", published, rules)
        found = [cluster.query("flow", "get", it["id"]) for it in cluster.query("flow", "list", "inquiry")]
        return {it["input"]["amount"]: it for it in found}

    file = cluster.home / "inquiries.yml"
    define("closed")
    write_rules(1000)
    for topic, kind, amount in [
        ("claims", "ClaimFiled", 1200),
        ("claims", "ClaimFiled", 900),
        ("tips", "TipReceived", 5000),
    ]:
        bus.publish({"amount": amount}, topic=topic, type=kind)
    rules = start_rules(cluster, file, "claims,tips", "--from=start")
    assert instances(3).keys() == {1200, 5000}

    define("closed", "reviewed")
    write_rules(500)
    time.sleep(1)
    bus.publish({"amount": 800}, topic="claims", type="ClaimFiled")
    for instance in instances(4).values():
        cluster.quipu("flow", "signal", instance["id"], "closed")
    states = {amount: (it["version"], it["state"]) for amount, it in instances(4).items()}
    assert states == {1200: (1, "COMPLETED"), 5000: (1, "COMPLETED"), 800: (2, "RUNNING")}


def test_an_invalid_edit_and_a_denied_target_show_in_the_metrics_and_the_audit_log(cluster):
    file, address = cluster.home / "tolls.yml", cluster.reserve_address()
    login = cluster.login("tolls", "subscribe:tolls", "join:tolls", "publish:tolls.*", "create:tolls.*")

    def wait_metric(name, count, labels=',rule="Passed"'):
        line = f'{name}{{service="tolls"{labels}}} {count}\n'
        until(line, lambda: line in urlopen(f"http://{address}/metrics").read().decode())

    def passed(number):
        bus.publish({"n": number}, topic="tolls", type="Passed", key="car")

    passed(0)
    cluster.quipu("topic", "create", "secret")
    file.write_text("[{when: Passed, then: [tolls.bill]}]")
    rules = start_rules(cluster, file, "tolls", f"--metrics={address}", **login)
    file.write_text("[{when: Passed, than: []}]")
    wait_logged(rules, "tolls.yml: line 1")
    wait_metric("rules_file_invalid", 1, "")
    passed(1)
    wait_metric("rules_fired_total", 1)
    wait_metric("event_processing_duration_seconds_count", 1, ',topic="tolls",group="tolls"')

    file.write_text("[{when: Passed, then: [secret, tolls.bill]}]")
    wait_metric("rules_file_invalid", 0, "")
    passed(2)
    wait_metric("rule_errors_total", 1)
    until("the dead letter", lambda: cluster.committed("tolls") == 3)
    rules.stop()
    (letter,) = cluster.events("tolls.dlq")
    assert letter["value"] == {"n": 2} and "cannot emit secret" in str(letter["headers"])
    assert not cluster.events("secret")
    denials = ("audit", "tail", "--kind=denial", "--principal=tolls")
    until("the audit record", lambda: any("secret" in it for it in cluster.quipu(*denials)))

    cluster.quipu("group", "reset", "tolls", "--to=start", "--yes")
    start_rules(cluster, file, "tolls", f"--metrics={address}", **login)
    wait_metric("rule_errors_total", 3)
    assert [it["value"]["n"] for it in cluster.events("tolls.bill")] == [1, 2, 0]
    wait_metric("rule_actions_dropped_total", 2, ',rule="Passed",reason="repeat"')


def test_equal_ids_of_another_type_topic_or_key_all_fire(cluster):
    file = cluster.home / "moorings.yml"
    rule = {"from": ["moorings.north", "moorings.south"], "then": ["MooringNotice"]}
    file.write_text(json.dumps([rule | {"when": it} for it in ("Filed", "Closed")]))
    distinct = [("north", "Filed", "a"), ("north", "Closed", "a"), ("south", "Filed", "a"), ("north", "Filed", "b")]
    triggers = [*distinct, distinct[0], ("public", "Filed", "a")]
    for number, (region, kind, key) in enumerate(triggers):
        event = {"type": kind, "id": "P-1", "data": {"n": number}}
        bus.publish(event, topic=f"moorings.{region}", type=kind, id="P-1", key=key)

    rules = start_rules(cluster, file, "moorings.*", "--from=start")
    cluster.wait_committed("moorings", len(triggers), rules)
    assert sorted(it["value"]["data"]["n"] for it in cluster.events("MooringNotice")) == [0, 1, 2, 3]
    wait_logged(rules, "is a repeat")


def test_a_redrive_into_a_store_emits_nothing_twice(cluster):
    file = cluster.home / "stipends.yml"
    then = ["GrantPaid", {"flow": "grant", "key": "event.key"}]
    file.write_text(json.dumps([{"when": "Granted", "if": "has(event.author)", "then": then}]))
    cluster.quipu("topic", "create", "stipends", "-c", "streams=on")
    bus.publish({"amount": 5}, topic="stipends", type="Granted", key="G-1")
    rules = start_rules(cluster, file, "stipends", "--from=start")
    cluster.wait_committed("stipends", 1, rules)

    definition = {"flow": "grant", "steps": [{"id": "used", "signal": "used", "timeout": "1h"}]}
    cluster.quipu("flow", "apply", "-", stdin=json.dumps(definition))
    cluster.quipu("dlq", "redrive", "stipends.dlq")
    cluster.wait_committed("stipends", 2, rules)
    assert cluster.query("flow", "get", "grant/G-1")["input"] == {"amount": 5}
    assert len(cluster.events("GrantPaid")) == 1
    assert len(cluster.events("stipends.dlq")) == 1


def test_three_processes_that_are_killed_in_turn_store_each_tick_once(cluster):
    def seconds(topic):
        return [int(datetime.fromisoformat(it["value"]["time"]).timestamp()) for it in cluster.events(topic)]

    def wait_for_a_new_job():
        now = time.time()
        until("a new job", lambda: max(seconds("Sweep"), default=0) > now)

    file = cluster.home / "sweeps.yml"
    file.write_text("[{id: sweep, cron: '* * * * * *', missed: all, then: [Sweep]}]")
    for process in [start_rules(cluster, file, None) for _ in range(3)]:
        wait_for_a_new_job()
        process.kill()
    last = start_rules(cluster, file, None)
    wait_for_a_new_job()
    last.stop()

    start, *ticks = seconds("schedule.sweeps")
    assert ticks == list(range(start + 1, ticks[-1] + 1))
    jobs = seconds("Sweep")
    assert jobs == ticks[: len(jobs)]
