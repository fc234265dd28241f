"""Injects failures and waits for the alerts. Each must reach the receiver for its severity in the example
Alertmanager configuration within its window, and be resolved there after the failure ends."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Callable, NamedTuple

import yaml

import healthy
import live
from components import RULE, Receiver
from lab import DEPLOY, wait_for

# For scrapes, gauges that are updated periodically, and notifications, on a busy machine.
SLACK_SECONDS = 90
# Rates cover five minutes, and the lag must be consumed first.
CLEAR_SECONDS = 300 + 120
CAUGHT_UP = 'sum(quipu_group_lag_messages{group="orders-mail"}) < 500'
RECEIVERS = {"critical": "pager", "warning": "day"}


class Alert(NamedTuple):
    labels: dict
    # The time until its condition holds, plus its `for`.
    seconds: int

    def __str__(self):
        return " ".join(self.labels.values())


class Fault(NamedTuple):
    name: str
    inject: Callable
    repair: Callable
    alerts: list[Alert]


def alert(name, severity, seconds, **labels):
    return Alert({"alertname": name, "severity": severity, **labels}, seconds)


def check(lab, report, word):
    """Injects the faults whose names contain the word."""
    lab.use_default_intervals()
    # On a busy machine, the service falls behind during the earlier checks.
    wait_for("the service to catch up", CLEAR_SECONDS, lambda: lab.query(CAUGHT_UP))
    wait_for("an archived object", CLEAR_SECONDS, lambda: lab.query("quipu_archive_bytes > 0"))
    receiver = Receiver(lab)
    alertmanager(lab, receiver.url)
    wait_for("the Alertmanager to be known", 60, lambda: lab.api("alertmanagers")["activeAlertmanagers"])

    def run_in_order(faults):
        return [(fault, run(fault, receiver, report)) for fault in faults]

    chosen = [[it for it in faults if word in it.name] for faults in sequences(lab)]
    if not any(chosen):
        raise RuntimeError(f"no fault has `{word}` in its name")

    with ThreadPoolExecutor(len(chosen)) as threads:
        for results in threads.map(run_in_order, chosen):
            for fault, problems in results:
                report.check(f"{fault.name}: its alerts reach their receivers, and clear", problems)
    report.check("every component is at work again", live.settled(healthy.idle, lab))


def sequences(lab):
    """The sequences run concurrently. The faults of one sequence affect the same process."""
    parts = lab.components

    def stopped(name, part, *alerts):
        return Fault(f"{name} stops", part.stop, part.start, list(alerts))

    def killed(name):
        down = alert("ComponentDown", "critical", 120, workload=name)
        return stopped(f"the process `{name}`", parts.processes[name], down)

    node = Fault("a node stops", lambda: lab.cluster.kill(3), lambda: lab.restart(3),
                 [alert("NodeDown", "critical", 120), alert("AtRisk", "critical", 120)])
    invalid = Fault("the rules are invalid", lambda: parts.write("rules.yml", "["), lambda: parts.write("rules.yml", RULE),
                    [alert("RulesFailing", "warning", 60, service="rules")])
    undiscovered = Fault("a target leaves discovery", lambda: lab.discover(omit="lake"), lab.discover, killed("lake").alerts)
    webhook = stopped("the webhook's receiver", parts.partner, alert("SinkFailing", "critical", 300, sink="partner"))
    worker = stopped("the saga worker", parts.worker,
                     alert("WorkflowStuck", "warning", 60 + 300), alert("StreamsOverdue", "warning", 20 + 300 + 60))
    backups = stopped("the backup job", parts.backups, alert("BackupOverdue", "warning", lab.backup_limit_seconds + 300))
    return [
        [node],
        [service_fault(lab)],
        [killed("rules"), invalid],
        [killed("schedule")],
        [killed("lake"), undiscovered],
        [killed("partner"), webhook],
        [killed("outbox"), *database_faults(parts.sql)],
        [worker],
        [backups],
        # The stopped node is back before the outage ends. The other two faults need stable leaders.
        [archive_outage(lab), archive_damage(lab), archive_conflict(lab)],
    ]


def service_fault(lab):
    """Dead letters accumulate, one event in twenty fails permanently, and the service's dependency is
    down, so a breaker opens and consumption stops."""

    def inject():
        lab.faulty_orders(130)
        lab.bend(failing=0.05, outage=1)

    def repair():
        lab.bend(failing=0, outage=0)
        lab.run("dlq", "discard", "orders.dlq", "--yes")

    return Fault("a service fails", inject, repair, [
        alert("CircuitOpen", "warning", 0, service="orders-service"),
        alert("DlqTooLarge", "warning", 60),
        alert("ConsumerLagHigh", "warning", 60 + 300, group="orders-mail", source="broker"),
        alert("ConsumerLagHigh", "warning", 60 + 300, group="orders-mail", source="service"),
        alert("PublishErrorRate", "warning", 120 + 300, service="orders-service"),
    ])


def archive_outage(lab):
    archive = lab.cluster.archive
    hidden = archive.with_suffix(".hidden")
    return Fault("the archive is not mounted", lambda: archive.rename(hidden), lambda: hidden.rename(archive),
                 [alert("ArchiveStalled", "warning", 10 + 300)])


def archive_damage(lab):
    intact = {}

    def inject():
        for path in lab.cluster.archive.rglob("*.log"):
            intact[path] = path.read_bytes()
            path.write_bytes(b"")
        with suppress(RuntimeError):
            lab.run("archive", "verify", "deeds")

    def repair():
        for path, content in intact.items():
            path.write_bytes(content)
        lab.run("archive", "verify", "deeds", "--thorough")

    return Fault("an archived object is truncated", inject, repair, [alert("ArchiveDamaged", "critical", 60)])


def archive_conflict(lab):
    (owner,) = lab.cluster.archive.glob("*/owner")
    token = owner / "0123456789abcdef"
    return Fault("another cluster uses the archive", token.touch, lambda: lab.run("archive", "claim", "--yes"),
                 [alert("ArchiveConflict", "warning", 5 + 60)])


def database_faults(sql):
    return [
        Fault("a row is rejected",
              lambda: sql("INSERT INTO quipu_outbox (topic, payload) VALUES ('not a name', 'x')"),
              lambda: sql("DELETE FROM quipu_outbox WHERE topic = 'not a name'"),
              [alert("OutboxStalled", "warning", 60)]),
        Fault("the relay loses its lease",
              lambda: sql("ALTER TABLE quipu_outbox_lease RENAME TO hidden"),
              lambda: sql("ALTER TABLE hidden RENAME TO quipu_outbox_lease"),
              [alert("RelayInactive", "critical", 20 + 120)]),
    ]


def run(fault, receiver, report):
    """Returns the problems."""
    problems = [f"{it} fired before the fault" for it in fault.alerts if status(it, receiver) == "firing"]
    try:
        fault.inject()
        problems += reach("firing", [(it, it.seconds + SLACK_SECONDS) for it in fault.alerts], receiver, report)
        fault.repair()
        problems += reach("resolved", [(it, CLEAR_SECONDS) for it in fault.alerts if status(it, receiver)], receiver, report)
    except (OSError, RuntimeError) as error:
        problems.append(str(error))
    return problems


def reach(wanted, limits, receiver, report):
    """Waits until each alert has the status, and yields those that exceed their limit in seconds."""
    start = time.monotonic()
    while limits:
        time.sleep(1)
        elapsed = time.monotonic() - start
        waiting = []
        for awaited, limit in limits:
            if status(awaited, receiver) == wanted:
                report.note(f"{awaited}: {wanted} after {elapsed:.0f} s")
            elif elapsed > limit:
                yield f"{awaited} was not {wanted} within {limit} s"
            else:
                waiting.append((awaited, limit))
        limits = waiting


def status(awaited, receiver):
    """The status at the alert's receiver: firing while any matching alert fires, resolved, or None."""
    latest = {}
    for notification in receiver.documents:
        if notification["receiver"] != RECEIVERS[awaited.labels["severity"]]:
            continue
        for notified in notification["alerts"]:
            if awaited.labels.items() <= notified["labels"].items():
                latest[notified["fingerprint"]] = notified["status"]
    if not latest:
        return None
    return "firing" if "firing" in latest.values() else "resolved"


def alertmanager(lab, url):
    """The example configuration with test receivers and shorter intervals."""
    config = yaml.safe_load((DEPLOY / "alertmanager.yml").read_text())
    config["route"] |= {"group_wait": "1s", "group_interval": "5s"}
    for receiver in config["receivers"]:
        for webhook in receiver["webhook_configs"]:
            webhook["url"] = url
    (lab.dir / "alertmanager.yml").write_text(yaml.safe_dump(config))
    lab.start(["prometheus-alertmanager", f"--config.file={lab.dir}/alertmanager.yml", f"--storage.path={lab.dir}/alerts",
               f"--web.listen-address={lab.alertmanager[7:]}", "--cluster.listen-address="], "alertmanager.log")
