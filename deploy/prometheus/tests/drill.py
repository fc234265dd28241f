"""Injects failures and waits for the alerts. Each must fire within its window, reach the receiver for
its severity in the example Alertmanager configuration, and clear after the failure ends."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import yaml

from lab import DEPLOY, wait_for

# Alert and distinguishing labels -> seconds within which it fires: its `for` plus its query window.
FIRES = {
    ("CircuitOpen", "severity", "warning"): 20,
    ("DlqTooLarge", "severity", "warning"): 60 + 20,
    ("NodeDown", "severity", "critical"): 120 + 20,
    ("AtRisk", "severity", "critical"): 120 + 40,
    ("ConsumerLagHigh", "source", "broker"): 300 + 60,
    ("ConsumerLagHigh", "source", "service"): 300 + 60,
    ("PublishErrorRate", "severity", "warning"): 300 + 60,
}
# Rates cover five minutes, and the lag must be consumed first.
CLEARS = 300 + 120
RECEIVERS = {"critical": "pager", "warning": "day"}


def check(lab, report):
    messages = receive(lab)
    alertmanager(lab)
    wait_for("the Alertmanager to be known", 60, lambda: lab.api("alertmanagers")["activeAlertmanagers"])

    # Dead letters accumulate, one event in twenty fails permanently, and the service's dependency is
    # down, so a breaker opens and consumption stops.
    lab.faulty_orders(130)
    begun = time.monotonic()
    lab.bend(failing=0.05, outage=1)
    lab.cluster.kill(3)
    fired = {}
    wait_until(begun + max(FIRES.values()), lambda: note(lab, fired, begun))
    report.check("alerts fire within their windows", late(fired))

    lab.bend(failing=0, outage=0, handler=0.0005)
    lab.run("dlq", "discard", "orders.dlq", "--yes")
    lab.restart(3)
    mended = time.monotonic()
    cleared = {}
    wait_until(mended + CLEARS, lambda: note_clear(lab, cleared, mended))
    report.check("alerts clear once all is well",
                 [f"{' '.join(alert)} still fires after {CLEARS} s" for alert in FIRES if alert not in cleared])
    for alert in FIRES:
        report.note(f"{' '.join(alert)}: fired after {fired.get(alert, -1):.0f} s, cleared after {cleared.get(alert, -1):.0f} s")
    # The last notifications are still in flight.
    wait_until(time.monotonic() + 30, lambda: not undelivered(messages))
    report.check("receivers hear of each alert, and of its end", undelivered(messages))


def wait_until(deadline, is_done):
    while not is_done() and time.monotonic() < deadline:
        time.sleep(1)


def firing(lab):
    alerts = [alert["labels"] for alert in lab.api("alerts")["alerts"] if alert["state"] == "firing"]
    return {
        (name, label, value)
        for name, label, value in FIRES
        if any(labels["alertname"] == name and labels.get(label) == value for labels in alerts)
    }


def note(lab, fired, begun):
    for alert in firing(lab):
        fired.setdefault(alert, time.monotonic() - begun)
    return len(fired) == len(FIRES)


def note_clear(lab, cleared, mended):
    for alert in set(FIRES) - firing(lab):
        cleared.setdefault(alert, time.monotonic() - mended)
    return len(cleared) == len(FIRES)


def late(fired):
    for alert, within in FIRES.items():
        if alert not in fired:
            yield f"{' '.join(alert)} did not fire within {within} s"
        elif fired[alert] > within:
            yield f"{' '.join(alert)} fired after {fired[alert]:.0f} s, not within {within} s"


def undelivered(messages):
    problems = []
    for name, label, value in FIRES:
        severity = value if label == "severity" else "warning"
        for status in ("firing", "resolved"):
            if not any((receiver, state, labels["alertname"], labels.get(label)) == (RECEIVERS[severity], status, name, value)
                       for receiver, state, labels in messages):
                problems.append(f"{RECEIVERS[severity]} did not hear that {name} ({value}) is {status}")
    return problems


def receive(lab):
    """Collects the receivers' notifications: (receiver, firing or resolved, labels)."""
    messages = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            messages.extend((body["receiver"], alert["status"], alert["labels"]) for alert in body["alerts"])
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    lab.receiver = f"http://127.0.0.1:{server.server_port}/"
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return messages


def alertmanager(lab):
    """The example configuration with test receivers and shorter intervals."""
    config = yaml.safe_load((DEPLOY / "alertmanager.yml").read_text())
    config["route"] |= {"group_wait": "1s", "group_interval": "5s"}
    for receiver in config["receivers"]:
        for webhook in receiver["webhook_configs"]:
            webhook["url"] = lab.receiver
    (lab.dir / "alertmanager.yml").write_text(yaml.safe_dump(config))
    lab.start(["prometheus-alertmanager", f"--config.file={lab.dir}/alertmanager.yml", f"--storage.path={lab.dir}/alerts",
               f"--web.listen-address={lab.alertmanager[7:]}", "--cluster.listen-address="], "alertmanager.log")
