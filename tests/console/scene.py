"""Three nodes with the console, and a small system that runs on them."""

import http.client
import json
import math
import random
import re
import socket
import ssl
import struct
import sys
import threading
import time
import uuid
from contextlib import closing, suppress
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "kafka"))
from cluster import NODES, Cluster
from node import QUIPU, until

CORRELATION_ID = "C-991"
HISTORY_MINUTES = 180
PARTITIONS = {"permits": 6, "permits.review": 1, "payments": 1, "FeeUpdated": 1, "policy.updated": 1}
PARTITIONS |= dict.fromkeys(["complaints.v1", "notify.v1", "hr.v1", "court.case.filed", "court.risk.scored"], 2)
PAYMENT = [{"name": "permit", "type": "string"}, {"name": "cents", "type": "long"}]
METHOD = {"name": "method", "type": "string", "default": "card"}
ADMISSION = """flow: patient-admission
description: Admits a patient to a ward
steps:
  - {id: check-bed, action: check_beds, compensation: release_bed_hold}
  - {id: create-admission, action: create_admission, compensation: cancel_admission}
  - {id: assign-bed, action: assign_bed, compensation: unassign_bed, attempts: 3}
  - {id: await-consent, signal: consent, timeout: 2d}
"""


def pick(choices: str) -> str:
    return random.choice(choices.split(","))


def typed(source: str, kind: str, key: str | None, value: dict, **attributes: str) -> dict:
    """A record with the envelope of a typed event."""
    attributes |= {"specversion": "1.0", "id": str(uuid.uuid4()), "source": source, "type": kind}
    return {"key": key, "value": value, "headers": {f"ce_{name}": it for name, it in attributes.items()}}


def permit(number: int) -> dict:
    value = {"office": pick("north,south,harbour,old town"), "kind": pick("building,parking,market stall,event")}
    value["fee"] = random.randrange(40, 900, 5)
    value["applicant"] = {"name": pick("Ada Byron,Rosa Quispe,Jun Sato,Omar Haddad"), "resident": number % 4 > 0}
    return typed("permit-portal", pick("PermitRequested,PermitIssued,PermitRenewed"), f"permit-{number}", value)


def payment(number: int) -> dict:
    value = {"permit": f"permit-{number}", "cents": random.randrange(4000, 90000, 500), "method": pick("card,transfer")}
    return {"key": f"pay-{number}", "value": value}


def complaint(number: int) -> dict:
    value = {"id": f"C-{number}", "text": pick("Unpaid overtime,Noise at night,Blocked footpath")}
    return typed("complaint-service", "ComplaintFiled", value["id"], value, correlationid=value["id"])


def case(number: int, **attributes: str) -> dict:
    value = {"case_id": f"CASE-{number}", "juvenile_id": f"JUV-{number % 97}"}
    return typed("court-filing", "CaseFiled", value["case_id"], value, **attributes)


def fee(number: int) -> dict:
    return typed("fee-service", "FeeUpdated", None, {"amount": 100 + number % 50, "effective": None})


# For each topic: its records, and their mean number per second now, and per minute in the history.
TRAFFIC = {
    "permits": (permit, 1.5, 50),
    "payments": (payment, 6, 10),
    "complaints.v1": (complaint, 0.4, 0.3),
    "court.case.filed": (case, 0.3, 0.3),
    "FeeUpdated": (fee, 0.1, 0.1),
}


def arrivals(make, mean: float, step: int) -> list[dict]:
    """The records of one second or minute. Their number follows two waves."""
    count = mean * (1 + 0.5 * math.sin(step / 45) + 0.3 * math.sin(step / 13)) + random.random()
    return [make(random.randrange(1000, 100_000)) for _ in range(int(count))]


class WebCluster(Cluster):
    """An empty secure cluster with the HTTP port. Unlike its base class, it has the default intervals."""

    def __init__(self, *settings: str):
        self.settings, self.secure = ["cluster.form-after=0s", *settings], True

    def reserve_listeners(self) -> dict[str, str]:
        return super().reserve_listeners() | {"http": self.reserve_address()}

    def start_nodes(self) -> None:
        super().start_nodes()
        self.urls = {node: f"https://{it['http']}" for node, it in self.listeners.items()}
        self.tokens = {"admin": self.token_for("ana", "admin"), "viewer": self.token_for("victor", "viewer")}

    def token_for(self, user: str, role: str) -> str:
        self.quipu("user", "set", user, f"--role={role}")
        return self.quipu("token", "create", f"--user={user}")[0]

    def create_topics(self, partitions: dict[str, int]) -> None:
        topics = [{"name": name, "partitions": count} for name, count in partitions.items()]
        self.quipu("cluster", "apply", "-y", "-f", "-", stdin=json.dumps({"apiVersion": "quipu/v1", "topics": topics}))

    def connect(self, node: int = 1) -> http.client.HTTPSConnection:
        context = ssl.create_default_context(cafile=self.environment["QUIPU_TLS_CA"])
        return http.client.HTTPSConnection(self.listeners[node]["http"], timeout=30, context=context)


def request(connection, path: str, headers: dict, body: str | None = None) -> http.client.HTTPResponse:
    """Sends a GET, or a POST if there is a body, and expects success."""
    connection.request("GET" if body is None else "POST", path, body, headers)
    response = connection.getresponse()
    text = response.read()
    assert response.status < 400, f"{path}: {response.status} {text!r:.1000}"
    return response


class Scene(WebCluster):
    """After `populate`: the services of examples/rust, three hours of history, and 10 events per second."""

    def __init__(self):
        super().__init__("journal.file-bytes=4MiB", "console.name=staging", "console.color=purple")

    def publish(self, connection, topic: str, records: list[dict]) -> None:
        for start in range(0, len(records), 1000):
            body = "\n".join(map(json.dumps, records[start : start + 1000]))
            request(connection, f"/v1/topics/{topic}/records", {"Authorization": f"Bearer {self.feed_token}"}, body)

    def dead_letters(self) -> list[dict]:
        """The open dead letters of the court cases."""
        return [json.loads(it) for it in self.quipu("dlq", "show", "court.case.filed.dlq", "-o", "json")]

    def populate(self) -> None:
        self.feed_token = self.token("feed", "publish:*", "describe:*")
        self.quipu("quota", "set", "--user=victor", "--fetch=50MiB/s", "--connections=100")
        self.create_topics(PARTITIONS)
        for fields in (PAYMENT, [*PAYMENT, METHOD]):
            schema = {"type": "record", "name": "Payment", "doc": "A permit fee was paid.", "fields": fields}
            (self.home / "payments-value.avsc").write_text(json.dumps(schema))
            self.quipu("schema", "register", "payments-value.avsc")
        with closing(self.connect()) as connection:
            now = int(1000 * time.time())
            for topic, (make, _, mean) in TRAFFIC.items():
                records = []
                for age in range(HISTORY_MINUTES, 0, -1):
                    for record in arrivals(make, mean, age):
                        records.append(record | {"timestamp": now - 60_000 * age + random.randrange(60_000)})
                records.sort(key=lambda it: it["timestamp"])
                self.publish(connection, topic, records)
        self.start_services()
        self.fail_cases()
        self.fill_store()
        stopped = threading.Event()
        self.resources.callback(stopped.set)
        threading.Thread(target=self.feed, args=[stopped], daemon=True).start()
        self.admit_patients(stopped)

    def open_transaction(self, name: str, group: str) -> None:
        """Opens a transaction for an hour, with Kafka's requests in version 0. It has no records."""
        context = ssl.create_default_context(cafile=self.environment["QUIPU_TLS_CA"])
        context.load_cert_chain(self.environment["QUIPU_TLS_CERT"], self.environment["QUIPU_TLS_KEY"])

        def text(value: str) -> bytes:
            return struct.pack(">h", len(value)) + value.encode()

        def call(kafka, key: int, body: bytes) -> bytes:
            """Returns the response without its correlation id and throttle time."""
            frame = struct.pack(">hhi", key, 0, 1) + text("scene") + text(name) + body
            kafka.write(struct.pack(">i", len(frame)) + frame)
            kafka.flush()
            return kafka.read(*struct.unpack(">i", kafka.read(4)))[8:]

        def opens(address: str) -> bool:
            host, port = address.split(":")
            connection = context.wrap_socket(socket.create_connection((host, int(port)), 30), server_hostname=host)
            with connection, connection.makefile("rwb") as kafka:
                initialised = call(kafka, 22, struct.pack(">i", 3_600_000))
                if any(initialised[:2]):
                    return False
                producer, partitions = initialised[2:], struct.pack(">i", 1) + text("payments") + struct.pack(">ii", 1, 0)
                return not any(call(kafka, 24, producer + partitions)[-2:] + call(kafka, 25, producer + text(group)))

        until("a transaction", lambda: any(map(opens, self.brokers.values())))

    def fill_store(self) -> None:
        def append(stream: str, kind: str, *values: dict, store: str = "patients") -> None:
            flags = [f"--type={kind}", "--tenant=north", f"--header=ce_authid={pick('dr.sato,nurse.quispe')}"]
            self.quipu("stream", "append", store, stream, *flags, *map(json.dumps, values))

        for store in ("patients", "patients.snapshots", "schedule.wards"):
            self.quipu("topic", "create", store, "--partitions=2", "--config=streams=on")
        for stream, name in (("19c2", "Omar Haddad"), ("7f3a", "Ada Byron")):
            append(stream, "PatientAdmitted", {"name": name, "ward": 3})
        append("7f3a", "VitalsTaken", *({"pulse": random.randrange(60, 90), "celsius": 37.1} for _ in range(100)))
        append("7f3a", "MedicationGiven", {"drug": "amoxicillin", "mg": 500})
        append("7f3a", "PatientTransferred", {"from": 3, "to": 1})
        append("7f3a", "PatientDischarged", {"follow_up": "in two weeks"})
        tick = {"time": "2026-01-01T03:00:00Z", "cron": "0 3 * * *", "zone": "UTC"}
        append("bed-census", "Tick", tick, store="schedule.wards")
        state = {"name": "Ada Byron", "ward": 3, "vitals": {"pulse": 72, "celsius": 37.1}}
        append("7f3a", "Snapshot", {"tag": "Patient.1", "revision": 100, "state": state}, store="patients.snapshots")

    def admit_patients(self, stopped: threading.Event) -> None:
        """4709 completes, 4710 waits for a signal, 4711 is compensated, and a compensation of 4712 fails."""
        self.quipu("flow", "apply", "-", stdin=ADMISSION)
        # The error of each action that fails for a ward.
        self.broken = {("assign_bed", ward): f"no bed is free in ward {ward}" for ward in (3, 4)}
        self.broken["release_bed_hold", 4] = "the bed register is read-only"
        threading.Thread(target=self.run_actions, args=[stopped], daemon=True).start()
        for ward, key in enumerate(range(4709, 4713), 1):
            data = json.dumps({"patient": f"P-{key % 89}", "ward": ward})
            self.quipu("flow", "start", "patient-admission", data, f"--key={key}", "--tenant=north")
        self.quipu("flow", "signal", "patient-admission/4709", "consent")
        self.await_state(4711, "COMPENSATED")
        self.await_state(4712, "COMPENSATION_FAILED")

    def await_state(self, key: int, state: str) -> None:
        until(state, lambda: self.query("flow", "get", f"patient-admission/{key}")["state"] == state)

    def run_actions(self, stopped: threading.Event) -> None:
        path, login = "/v1/flows/patient-admission", {"Authorization": f"Bearer {self.tokens['admin']}"}
        wanted = json.dumps({"actions": re.findall(r"(?:action|compensation): (\w+)", ADMISSION), "wait": "10s"})
        while not stopped.wait(0.1):
            with suppress(OSError, http.client.HTTPException, AssertionError), closing(self.connect()) as connection:
                connection.request("POST", f"{path}/tasks", wanted, login)
                for task in json.load(connection.getresponse()).get("tasks", []):
                    result = {"result": "succeeded", "output": {"reference": task["effect_key"][24:32]}}
                    if error := self.broken.get((task["action"], task["input"]["ward"])):
                        result = {"result": "failed", "error": error, "is_final": bool(task["undo"])}
                    request(connection, f"{path}/results", login, json.dumps(result | {"receipt": task["receipt"]}))

    def start_services(self) -> None:
        examples = QUIPU.parent / "examples"
        for name in ("orchestrator", "notify", "youth_eval", "sms_worker", "audit_stream", "policy_ui"):
            self.start([examples / name])
        # One group is healthy, one is too slow, and one has no members.
        self.start(["sh", "-c", "quipu sub permits --group search-index --from end > /dev/null"])
        slowly = "while read -r line; do sleep 0.5; done"
        self.start(["sh", "-c", f"quipu sub payments --group ledger-export --from @-2h -o json | {slowly}"])
        self.quipu("group", "reset", "nightly-report", "--topic=permits", "--to=@-40m", "--yes")
        # One queue is healthy, and one has no receiver.
        self.start(["sh", "-c", "quipu sub payments --queue receipts --from end > /dev/null"])
        self.quipu("queue", "create", "inspections", "--topic=permits", "--from=@-5m", "--order=key")
        # The publishers announce themselves for the map. A policy without a title becomes a dead letter.
        self.run([examples / "court_filing", "CASE-100", "JUV-9"])
        self.run([examples / "update_fee", "135"])
        for number, title in enumerate(["Parking", "", "Street markets"], 1):
            self.run([examples / "policy_publisher", f"P-{number}", title])
        self.run([examples / "complaint", CORRELATION_ID, "Unpaid overtime"])

    def fail_cases(self) -> None:
        """Three cases fail because of a setting that is then corrected, so a redrive succeeds. One is invalid."""

        def catch_up() -> None:
            until("youth-eval", lambda: {it["lag"] for it in self.positions("youth-eval-consumer")} == {0})

        [cause] = until("the command", lambda: [it for it in self.events("hr.v1") if it["key"] == CORRELATION_ID])
        caused = case(101, correlationid=CORRELATION_ID, causationid=cause["envelope"]["id"])
        invalid = case(104) | {"value": {"case_id": "CASE-104"}}
        catch_up()
        self.quipu("topic", "alter", "court.risk.scored", "--config=schema-validation=full")
        with closing(self.connect()) as connection:
            self.publish(connection, "court.case.filed", [caused, case(102), case(103), invalid])
        catch_up()
        self.quipu("topic", "alter", "court.risk.scored", "--config=schema-validation=off")

    def feed(self, stopped: threading.Event) -> None:
        while not stopped.wait(0.2):
            # Nodes may be killed or restarted.
            with suppress(OSError, http.client.HTTPException, AssertionError):
                with closing(self.connect(random.choice(NODES))) as connection:
                    while not stopped.wait(1):
                        for index, (topic, (make, mean, _)) in enumerate(TRAFFIC.items()):
                            self.publish(connection, topic, arrivals(make, mean, int(time.time()) + 20 * index))

    def describe(self) -> str:
        lines = [f"node {node}: {url} (pid {self.nodes[node].child.pid})" for node, url in self.urls.items()]
        lines += [f"{role} token: {token}" for role, token in self.tokens.items()]
        lines += [f"export {name}={value}" for name, value in self.environment.items() if name.startswith("QUIPU_")]
        return "\n".join([*lines, f"correlation id: {CORRELATION_ID}"])
