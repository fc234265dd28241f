"""Runs `quipu rules` with limited rights, and the programs in examples/complaints."""

from urllib.request import urlopen

from node import ROOT, until
from quipu import publish

EXAMPLE = ROOT / "examples/complaints"
SCENARIOS = {
    "rules": ("ComplaintFiled", "SendAcknowledgment", "AssignInvestigator"),
    "admissions": ("ApplicationSubmitted", "RunEligibilityCheck", "ScheduleInterview"),
    "licensing": ("CasinoAuditCompleted", "GenerateReport", "NotifyTribeCouncil"),
    "legislation": ("BillSigned", "UpdateStatutes", "AlertAgencies", "ArchivePDF"),
}


def start_rules(cluster, file, topics, *options, **variables):
    command = ["quipu", "rules", "run", file, f"--group={file.stem}", f"--topics={topics}", *options]
    process = cluster.start(command, **variables)
    wait_logged(process, "joined")
    return process


def wait_logged(process, text):
    until(repr(text), lambda: process.assert_running() or text in process.read("err"))


def test_the_scenarios_survive_the_death_of_all_programs_and_of_a_node(cluster):
    commands = [command for _, *follow in SCENARIOS.values() for command in follow]
    consumers, expected, complaints = [], set(), []

    def start():
        start_rules(cluster, EXAMPLE / "routed.yml", "complaints.v1")
        for name in SCENARIOS:
            start_rules(cluster, EXAMPLE / f"{name}.yml", "cases.v1")
        consumers.append(cluster.python(EXAMPLE / "notify_service.py"))
        consumers.append(cluster.python(EXAMPLE / "department.py", "hr.v1", *commands))

    def announce(case):
        for trigger, *_ in SCENARIOS.values():
            cluster.python(EXAMPLE / "announce.py", "cases.v1", trigger, case).finish()
        complaints.extend(cluster.python(EXAMPLE / "complaint_service.py", "Unpaid overtime").finish())
        expected.update(f"{it} for {case}" for it in commands)

    start()
    announce("X-1")
    cluster.kill_programs()
    cluster.kill(1)
    try:
        announce("X-2")
        start()
        for it in complaints:
            expected |= {f"email to citizen@example.gov: Received complaint {it}", f"AssignInvestigator for {it}"}
        until("all commands", lambda: {line for it in consumers for line in it.read("out").splitlines()} == expected)
        assert {len(cluster.events(it)) for it in ("notify.v1", "hr.v1", *commands)} == {2}
    finally:
        cluster.start_node(1)
        cluster.wait_healthy()


def test_edits_denied_targets_and_a_reset_of_the_group(cluster):
    file, address = cluster.home / "tolls.yml", cluster.reserve_address()
    token = cluster.token("tolls", "subscribe:tolls", "join:tolls", "publish:tolls.*", "create:tolls.*")
    login = {"QUIPU_TOKEN": token, "QUIPU_TLS_CERT": "", "QUIPU_TLS_KEY": ""}

    def wait_metric(name, count, labels=',rule="Passed"'):
        line = f'{name}{{service="tolls"{labels}}} {count}\n'
        until(line, lambda: line in urlopen(f"http://{address}/metrics").read().decode())

    def passed(number):
        publish("tolls", {"n": number}, event_type="Passed", key="car")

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
    ((value, error),) = cluster.dead_letters("tolls", "error")
    assert value == {"n": 2} and "cannot emit secret" in error and not cluster.events("secret")
    denials = ("audit", "tail", "--kind=denial", "--principal=tolls")
    until("the audit record", lambda: any("secret" in it for it in cluster.quipu(*denials)))

    cluster.quipu("group", "reset", "tolls", "--to=start", "--yes")
    start_rules(cluster, file, "tolls", f"--metrics={address}", **login)
    wait_metric("rule_errors_total", 3)
    assert [it["value"]["n"] for it in cluster.events("tolls.bill")] == [1, 2, 0]
