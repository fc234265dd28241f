"""A three-node cluster with TLS under load and a Prometheus that scrapes it, on loopback, in a
temporary directory.

The workload: a steady load on court.case.filed with a group that keeps up; a service that publishes
orders and mails their customers (crates/testing/testkit/src/bin/orders-service.rs); components.py;
and an archived record in deeds.

Unless the lab must stay healthy, it also has what the other panels need: a group that read part of fees
and left, which gives a constant lag; manually deleted records in audit, and a group that read the rest;
and dead letters.
"""

import json
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import yaml
from cluster import Cluster
from node import QUIPU
from suite_outcome import CannotRun

from components import Components

SCRAPE_SECONDS = 1
HERE = Path(__file__).resolve().parent
DEPLOY = HERE.parent
RULES = DEPLOY.parent / "helm/quipu/files/rules.yaml"


class LabCluster(Cluster):
    def reserve_listeners(self):
        return super().reserve_listeners() | {"http": self.reserve_address()}

    def start_nodes(self):
        self.archive = self.home / "archive"
        self.archive.mkdir()
        self.settings.append(f"archive.url={self.archive}")
        super().start_nodes()


class Lab:
    def __init__(self, is_healthy):
        """A healthy lab has the default intervals, so that it can run for hours."""
        self.is_healthy = is_healthy
        self.backup_limit_seconds = 1800 if is_healthy else 180

    def __enter__(self):
        tempfile.tempdir = directory_with_space()
        with ExitStack() as self.resources:
            self._cluster()
            self.resources.push(self._on_exit)
            self._load()
            self.components = Components(self, backup_seconds=self.backup_limit_seconds / 3)
            self._prometheus()
            # Counts from before the first scrape do not appear as an increase.
            if not self.is_healthy:
                self._leftovers()
            self.resources = self.resources.pop_all()
        return self

    def __exit__(self, *error):
        self.resources.__exit__(*error)

    def _on_exit(self, error, *_):
        if error:
            self.print_logs()

    def print_logs(self):
        for log in sorted(self.dir.glob("*.log")):
            print(f"--- {log.name}\n{log.read_bytes()[-1500:].decode(errors='replace')}", flush=True)

    # The cluster.

    def run(self, *words, **more):
        words = ["quipu", *map(str, words)]
        done = subprocess.run(words, capture_output=True, text=True, env=self.environment, timeout=120, **more)
        if done.returncode:
            raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
        return done.stdout

    def asked(self, *words):
        return json.loads(self.run(*words, "-o", "json"))

    def start(self, words, log, stdout=None, **more):
        with open(self.dir / log, "ab") as out:
            process = subprocess.Popen([str(word) for word in words], stdout=stdout or out, stderr=out,
                                       env=self.environment, **more)
        self.resources.callback(process.wait)
        self.resources.callback(process.kill)
        return process

    def restart(self, node):
        """Starts a node that was killed, and waits until it is ready."""
        self.cluster.start_node(node)
        url = f"http://{self.cluster.listeners[node]['metrics']}/health/ready"
        wait_for(f"node {node}", 120, lambda: urllib.request.urlopen(url, timeout=10).status == 200)

    def nodes(self, port="metrics"):
        """The address of each node's metrics port, or of another of its ports."""
        return [listeners[port] for listeners in self.cluster.listeners.values()]

    def _cluster(self):
        cluster = LabCluster(secure=True)
        cluster.settings = ["storage.min-free=64MiB", "journal.file-bytes=16MiB", "canary.interval=1s",
                            "cluster.shards-per-node=1"]
        if not self.is_healthy:
            # The panels of checkpoints and of the archive must have data within a minute.
            cluster.settings += ["storage.checkpoint-interval=5s", "archive.check-interval=5s"]
        self.cluster = self.resources.enter_context(cluster)
        self.dir = cluster.home
        self.environment = cluster.environment

        self.prometheus = f"http://{cluster.reserve_address()}"
        self.alertmanager = f"http://{cluster.reserve_address()}"
        self.service_page = cluster.reserve_address()

    def _load(self):
        for topic, partitions, *settings in [
            ("court.case.filed", 6), ("fees", 3, "--config", "retention-time=30d"), ("orders", 3), ("audit", 1),
            ("deeds", 1, "--config", "archive=on", "--config", "segment-time=10s"),
        ]:
            self.run("topic", "create", topic, "--partitions", partitions, *settings)
        self.run("pub", "deeds", "first")
        self.start(["quipu", "bench", "--topic", "court.case.filed", "--rate", 10, "--record-bytes", "256B",
                    "--warmup", "0s", "--duration", "24h"], "load.log")
        self.start(["quipu", "sub", "court.case.filed", "--group", "docket", "-o", "raw"], "docket.log", subprocess.DEVNULL)
        service = [QUIPU.with_name("orders-service"), self.environment["QUIPU_SERVERS"], self.service_page.split(":")[1]]
        self.service = self.start(service, "orders.log", stdin=subprocess.PIPE, text=True)
        # On a busy machine, a handler that sleeps wakes too late to keep up.
        self.bend(handler=0)

    def _leftovers(self):
        lines = "".join(f'{{"amount":{amount}}}\n' for amount in range(400))
        self.run("pub", "fees", input=lines)
        self.run("sub", "fees", "--group", "archive", "--from", "start", "-n", 150)
        self.run("queue", "create", "refunds", "--topic", "fees", "--type", "FeeRefunded")
        self.run("pub", "audit", input=lines)
        self.run("topic", "trim", "audit", "--partition", 0, "--before", 100, "--yes")
        self.run("sub", "audit", "--group", "auditors", "--from", "start", "-n", 300)
        self.faulty_orders(7)

    def bend(self, **knobs):
        """Tells the service which failures to simulate from now on."""
        self.service.stdin.write("".join(f"{name} {value}\n" for name, value in knobs.items()))
        self.service.stdin.flush()

    def faulty_orders(self, count):
        """Publishes orders that cannot be processed, so that each becomes a dead letter."""
        before = self.open_letters()
        self.bend(faulty=count)
        wait_for("the dead letters", 60, lambda: self.open_letters() >= before + count)

    def open_letters(self):
        return sum(topic["open"] for topic in self.asked("dlq", "list"))

    # Prometheus.

    def _prometheus(self):
        (self.dir / "discovery").mkdir()
        self.discover()
        self._configure(is_fast=not self.is_healthy)
        words = ["prometheus", f"--config.file={self.dir}/prometheus.yml", f"--storage.tsdb.path={self.dir}/tsdb",
                 f"--web.listen-address={self.prometheus[7:]}", "--log.level=warn"]
        self.scraper = self.start(words, "prometheus.log")
        targets = [*self.nodes(), *self.client_pages(), self.prometheus]
        wait_for("Prometheus to scrape", 120, lambda: len(self.query("up == 1")) == len(targets))

    def use_default_intervals(self):
        """A scrape times out after its interval at the latest, and a failed one restarts an alert's `for`."""
        self._configure(is_fast=False)
        self.scraper.send_signal(signal.SIGHUP)

    def _configure(self, is_fast):
        """Writes the example configuration with the lab's targets and inventory."""
        config = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())
        if is_fast:
            config["global"] = {"scrape_interval": f"{SCRAPE_SECONDS}s", "evaluation_interval": "5s"}
        config["rule_files"] = [str(RULES), str(self._inventory())]
        config["alerting"]["alertmanagers"][0]["static_configs"][0]["targets"] = [self.alertmanager[7:]]
        nodes, components, services, own = config["scrape_configs"]
        nodes["static_configs"][0]["targets"] = self.nodes()
        # All nodes share one address here, so the port identifies them.
        del nodes["relabel_configs"]
        services["static_configs"][0]["targets"] = [self.service_page]
        services["static_configs"][0]["labels"]["workload"] = "orders"
        del components["static_configs"]
        components["file_sd_configs"] = [{"files": [f"{self.dir}/discovery/*.json"], "refresh_interval": "5s"}]
        own["static_configs"][0]["targets"] = [self.prometheus[7:]]
        (self.dir / "prometheus.yml").write_text(yaml.safe_dump(config))

    def client_pages(self):
        return [self.service_page, *(it.page for it in self.components.processes.values())]

    def discover(self, omit=None):
        """Writes the targets of the components."""
        targets = [{"targets": [it.page], "labels": {"cluster": "quipu", "workload": name}}
                   for name, it in self.components.processes.items() if name != omit]
        (self.dir / "targets.json").write_text(json.dumps(targets))
        (self.dir / "targets.json").replace(self.dir / "discovery/targets.json")

    def _inventory(self):
        def declare(record, value, **labels):
            return {"record": record, "expr": f"vector({value})", "labels": {"cluster": "quipu", **labels}}

        expected = "workload:quipu_targets:expected"
        rules = [
            declare(expected, len(self.nodes()), job="quipu"),
            declare(expected, 1, job="services", workload="orders"),
            *(declare(expected, 1, job="quipu-components", workload=name) for name in self.components.processes),
            declare("cluster:quipu_backup_age_seconds:limit", self.backup_limit_seconds),
        ]
        path = self.dir / "inventory.yml"
        path.write_text(yaml.safe_dump({"groups": [{"name": "quipu.inventory", "rules": rules}]}))
        return path

    def api(self, path, **parameters):
        url = f"{self.prometheus}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.urlopen(url, timeout=30) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            raise ValueError(json.load(error)["error"]) from None

    def query(self, expr, at=None):
        return self.api("query", query=expr, **({"time": at} if at else {}))["result"]

    def query_range(self, expr, start, end, step):
        return self.api("query_range", query=expr, start=start, end=end, step=step)["result"]

    def value(self, expr):
        """The one value of a query."""
        (only,) = self.query(expr)
        return float(only["value"][1])


def directory_with_space():
    """A directory in which the nodes do not cause DiskLow."""
    for directory in (tempfile.gettempdir(), "/dev/shm"):
        usage = shutil.disk_usage(directory)
        if usage.free > 0.15 * usage.total + 2**30:
            return directory
    raise CannotRun("DiskLow would fire; set TMPDIR to a disk with 15 % and 1 GiB of free space")


def wait_for(what, seconds, is_so):
    """Polls until the condition holds, and fails at the deadline."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if is_so():
                return
            problem = ""
        except (OSError, ValueError, RuntimeError) as error:
            problem = f" ({error})"
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}{problem}")
        time.sleep(0.3)
