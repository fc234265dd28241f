"""Rules, sinks and the outbox relay, from the chart's example."""

import base64
import hmac
import json
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from catalog import GITOPS, HELM_4, runs
from machine import ADDRESS, CHART, QUIPU, WAIT, run, until
from release import VALUES, Release, ensure_in
from runner import ROOT, ensure

EXAMPLE = f"--values={CHART}/examples/complaints.yaml"
RELAY = {"outbox": {"desk": {"postgres": {"secret": "outside"}, "topics": ["complaints.v1"], "timeout": "10s"}}}
TOPICS = ("complaints.v1", "notify.v1", "hr.v1")
KEY = b"the key with which webhooks are signed"
#: For each component, a right that it needs, and then rights that it must lack.
RIGHTS = {
    "rules-complaints": ("publish:hr.v1", "publish:complaints.v1", "subscribe:hr.v1"),
    "sinks-lake": ("subscribe:hr.v1", "publish:hr.v1", "join:sink.mail"),
    "sinks-mail": ("subscribe:notify.v1", "subscribe:hr.v1", "inspect"),
    "outbox-desk": ("publish:complaints.v1", "subscribe:complaints.v1", "publish:hr.v1"),
}


@contextmanager
def webhook_receiver():
    """Yields its URL, and the numbers of the events with a valid signature."""
    received = set()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
            is_valid = base64.b64encode(hmac.digest(KEY, signed, "sha256")).decode() in self.headers["webhook-signature"]
            if is_valid:
                received.add(json.loads(body)["value"]["n"])
            self.send_response(204 if is_valid else 401)
            self.end_headers()

        def log_message(self, *_) -> None:
            pass

    with ThreadingHTTPServer((ADDRESS, 0), Receiver) as server:
        server.socket.listen(128)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{ADDRESS}:{server.server_port}", received
        finally:
            server.shutdown()


@contextmanager
def postgresql(log: Path):
    """Yields the URL of a server with the relay's tables, and a function that executes a statement."""
    programs = max((it.parent for it in Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)
    ensure(programs, "PostgreSQL is missing: run `apt-get install postgresql`")
    with socket.create_server((ADDRESS, 0)) as free:
        port = free.getsockname()[1]
    url = f"postgres://postgres@{ADDRESS}:{port}/postgres"

    def execute(statement: str) -> str:
        return run(programs / "psql", url, "--command", statement)

    with tempfile.TemporaryDirectory(prefix="quipu-postgresql-", dir="/tmp") as data, log.open("w") as output:
        # PostgreSQL refuses to run as root.
        shutil.chown(data, "postgres")
        run(programs / "initdb", "--no-sync", "--auth=trust", "--encoding=UTF8", "--no-locale", data, user="postgres", cwd=data)
        Path(data, "pg_hba.conf").write_text("host all all all trust\n")
        settings = [f"--port={port}", f"--listen_addresses={ADDRESS}", "--fsync=off", "--unix_socket_directories="]
        server = subprocess.Popen([programs / "postgres", "-D", data, *settings], user="postgres", cwd=data, stderr=output)
        try:
            until("PostgreSQL", lambda: execute(run(QUIPU, "outbox", "schema")))
            yield url, execute
        finally:
            server.send_signal(signal.SIGQUIT)
            server.wait(WAIT)


@contextmanager
def filing(execute):
    """Inserts complaints with the numbers from 1 during a block. Yields the list of the numbers so far."""
    filed, is_over = [], threading.Event()

    def insert() -> None:
        while not is_over.wait(1):
            numbers = range(len(filed) + 1, len(filed) + 6)
            rows = (f"""('complaints.v1', 'C-{n}', '{{"ce_type": "ComplaintFiled"}}', '{{"n": {n}}}')""" for n in numbers)
            execute(f"INSERT INTO quipu_outbox (topic, key, headers, payload) VALUES {', '.join(rows)}")
            filed.extend(numbers)

    thread = threading.Thread(target=insert)
    thread.start()
    try:
        yield filed
    finally:
        is_over.set()
        thread.join()


def components(kube: Release) -> dict[str, dict]:
    """The pods by the name of their component."""
    return {it["metadata"]["labels"]["quipu/workload"]: it for it in kube.get("pods", "--selector=quipu/workload")["items"]}


def uids(kube: Release) -> dict[str, str]:
    return {name: it["metadata"]["uid"] for name, it in components(kube).items()}


def stored(kube: Release, topic: str) -> list[int]:
    lines = kube.quipu("sub", topic, "--from=start", "--until=end", "--output=raw").splitlines()
    return sorted(json.loads(it)["n"] for it in lines)


def archived(kube: Release, topic: str) -> list[int]:
    volume = kube.get(f"pv/{kube.get('pvc/quipu-lake')['spec']['volumeName']}")["spec"]["local"]["path"]
    files = list(Path(volume, topic).glob("*/*.jsonl.zst"))
    return sorted(json.loads(it)["value"]["n"] for it in run("zstd", "-dc", *files).splitlines()) if files else []


def complain(kube: Release, number: int) -> None:
    kube.quipu("pub", "complaints.v1", json.dumps({"n": number}), "--type=ComplaintFiled", f"--key=C-{number}")
    until("the rule to fire", lambda: number in stored(kube, "hr.v1"))


def refuse_bad_values(kube: Release) -> None:
    before = uids(kube)
    for values, expected in (
        ({"rules": {"complaints": {"file": [{"when": "A", "then": []}]}}}, "rules.complaints: line 1: `then` is empty"),
        ({"topology": {"policies": [{"pattern": "*", "config": {"retention-time": "long"}}]}}, "topology: policy *"),
    ):
        ensure_in(expected, kube.upgrade(values, fails=True))
    ensure(uids(kube) == before, "a refused upgrade has replaced a pod")


def add_webhook_and_relay(kube: Release, receiver: str, database: str) -> None:
    secrets = {"url": database, "key": f"whsec_{base64.b64encode(KEY).decode()}"}
    kube.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "outside"}, "stringData": secrets})
    sink = {"name": "mail", "topics": ["notify.v1"], "webhook": {"url": receiver, "secret": "${KEY}"}}
    key = {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "outside", "key": "key"}}}
    before = uids(kube)
    mail = {"sinks": {"mail": {"file": {"sinks": [sink]}, "env": [key]}}}
    kube.upgrade(RELAY, mail, with_users("staying", "leaving"), "--wait")
    ensure(before.items() < uids(kube).items(), "an unchanged component was restarted")


def with_users(*names: str) -> dict:
    return {"topology": {"users": [{"name": it, "roles": ["viewer"]} for it in names]}}


def ensure_limits(kube: Release) -> None:
    for name, pod in components(kube).items():
        quipu = ("exec", pod["metadata"]["name"], "--", "quipu")
        needed, *others = RIGHTS[name]
        kube.kubectl(*quipu, "access", "test", needed)
        for right in others:
            ensure_in("denied: ", kube.kubectl(*quipu, "access", "test", right, fails=True))
        for folder in "admin", "ca":
            ensure_in("No such file", kube.kubectl(*quipu, "cert", "show", f"/etc/quipu-{folder}/tls.key", fails=True))


def kill_components(kube: Release) -> None:
    for pod in components(kube).values():
        container = next(it for it in pod["status"]["containerStatuses"] if it["name"] == "quipu")
        run("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=SIGKILL", container["containerID"].rpartition("/")[2])


def back_up_and_restore(kube: Release) -> None:
    kube.kubectl("create", "job", "first-backup", "--from=cronjob/quipu-backup")
    until("the backup", lambda: kube.get("job/first-backup")["status"].get("succeeded"))
    ensure_in("denied: ", kube.quipu("access", "test", "--user=chart.backup", "publish:hr.v1", fails=True))
    kube.uninstall()
    until("the components to stop", lambda: not components(kube))
    kube.kubectl("delete", "pvc/data-quipu-1", "pvc/data-quipu-2", "pvc/data-quipu-3", "configmap/quipu-cluster-id")

    kube.reinstall(EXAMPLE, "restoring=true", "replicas=1", "--wait")
    ensure(not components(kube), "a component runs during the restore")
    readme = (CHART / "README.md").read_text().replace("-n events", f"-n {kube.namespace}")
    run("sh", "-c", re.search(r"kubectl .* create job restore [^`]*", readme)[0].replace("s3://acme/quipu", "/backup"))
    until("the restore", lambda: kube.get("job/restore")["status"].get("succeeded"))
    kube.upgrade("restoring=false", "--wait")


@runs(HELM_4, GITOPS, minutes=7)
def scenario_components(kube: Release) -> None:
    """the example installs in one step, events go from PostgreSQL through rules to sinks while pods die, and logins are minimal"""
    kube.prepare()
    kube.kubectl("create", "secret", "generic", "quipu-backup-key", f"--from-file={ROOT}/tests/golden/backup.key")
    kube.kubectl("apply", f"--filename={CHART}/examples/complaints-claims.yaml")
    kube.reinstall(EXAMPLE, "--wait")
    complain(kube, 0)
    refuse_bad_values(kube)

    with webhook_receiver() as (receiver, received), postgresql(kube.directory / "postgresql.log") as (database, execute):
        add_webhook_and_relay(kube, receiver, database)
        with filing(execute) as filed:
            for step in (
                lambda: ensure_limits(kube),
                lambda: kill_components(kube),
                lambda: kube.delete("pod/quipu-2", *("pod/" + it["metadata"]["name"] for it in components(kube).values()), "--now"),
            ):
                later = len(filed) + 10
                until("a new complaint at the webhook", lambda: later in received)
                step()
        expected = [0, *filed]
        until("all complaints at the webhook", lambda: received == set(expected))
        # A killed relay may repeat a complaint, but the stores of the commands drop repeats.
        for topic in TOPICS[1:]:
            until(f"each command once in {topic}", lambda: stored(kube, topic) == expected)

        kube.settled(3)
        kube.quipu("user", "set", "by-hand", "--role=viewer")
        ensure_in("leaving", kube.quipu("user", "list"))
        kube.change("upgrade", CHART, *map(kube.flag, (*VALUES, EXAMPLE, RELAY, with_users("staying"), "--wait")))
        users = kube.quipu("user", "list")
        ensure("leaving" not in users and "staying" in users and "by-hand" in users, f"only the removed user must be gone:\n{users}")
        until("the removed sink to stop", lambda: "sinks-mail" not in components(kube))
        ensure("chart.sinks.mail" not in kube.quipu("user", "list") + kube.quipu("role", "list"), "the removed sink has a login")
        for topic in TOPICS:
            until(f"each event of {topic} once in the files", lambda: archived(kube, topic) == stored(kube, topic))

    back_up_and_restore(kube)
    complain(kube, len(expected))
    ensure(stored(kube, "hr.v1") == [*expected, len(expected)], "the restore has lost or repeated a command")
    ensure("chart.outbox.desk" not in kube.quipu("user", "list"), "a restored login without a component remains")
