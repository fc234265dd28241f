"""A three-node cluster with TLS under load and a Prometheus that scrapes it, on loopback, in a
temporary directory.

The workload: a steady load on court.case.filed with a group that keeps up; a group that read part of
fees and left, which gives a constant lag; manually deleted records in audit, and a group that read
the rest; a service that publishes orders and mails their customers
(crates/testing/testkit/src/bin/orders-service.rs); and a rule that starts a flow, whose worker uses HTTP.
"""

import json
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path

import yaml
from cluster import Cluster
from node import QUIPU

SCRAPE_SECONDS = 1
HERE = Path(__file__).resolve().parent
DEPLOY = HERE.parent
RULES = DEPLOY.parent / "helm/quipu/files/rules.yaml"


class HttpCluster(Cluster):
    def reserve_listeners(self):
        return super().reserve_listeners() | {"http": self.reserve_address()}


class Lab:
    def __enter__(self):
        with ExitStack() as self.resources:
            self._cluster()
            self._load()
            self._workflows()
            self._prometheus()
            self.resources = self.resources.pop_all()
        return self

    def __exit__(self, *_):
        self.resources.close()

    # The cluster.

    def run(self, *words, **more):
        words = ["quipu", *map(str, words)]
        done = subprocess.run(words, capture_output=True, text=True, env=self.environment, timeout=120, **more)
        if done.returncode:
            raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
        return done.stdout

    def asked(self, *words):
        return json.loads(self.run(*words, "-o", "json"))

    def start(self, words, log, **more):
        with open(self.dir / log, "wb") as out:
            process = subprocess.Popen([str(word) for word in words], stdout=out, stderr=out, env=self.environment, **more)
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
        # Checkpoint often, so that the checkpoint panels have data within a minute. Also avoid an alert if
        # this machine's disk is nearly full. The alerts assume the defaults of all other settings.
        cluster = HttpCluster(secure=True)
        cluster.settings = ["storage.checkpoint-interval=5s", "storage.min-free=64MiB", "canary.interval=1s",
                            "cluster.shards-per-node=1"]
        self.cluster = self.resources.enter_context(cluster)
        self.dir = cluster.home
        self.environment = cluster.environment

        self.prometheus = f"http://{cluster.reserve_address()}"
        self.alertmanager = f"http://{cluster.reserve_address()}"
        self.service_page = cluster.reserve_address()
        self.rules_page = cluster.reserve_address()

    def _load(self):
        for topic, partitions, *settings in [
            ("court.case.filed", 6), ("fees", 3, "--config", "retention-time=30d"), ("orders", 3), ("audit", 1),
        ]:
            self.run("topic", "create", topic, "--partitions", partitions, *settings)
        self.run("backup", "create", self.dir / "backups")
        self.start(["quipu", "bench", "--topic", "court.case.filed", "--rate", 300, "--record-bytes", "256B",
                    "--warmup", "0s", "--duration", "24h"], "load.log")
        self.start(["quipu", "sub", "court.case.filed", "--group", "docket", "-o", "raw"], "docket.log")
        lines = "".join(f'{{"amount":{amount}}}\n' for amount in range(400))
        self.run("pub", "fees", input=lines)
        self.run("sub", "fees", "--group", "archive", "--from", "start", "-n", 150)
        self.run("queue", "create", "refunds", "--topic", "fees", "--type", "FeeRefunded")
        self.run("pub", "audit", input=lines)
        self.run("topic", "trim", "audit", "--partition", 0, "--before", 100, "--yes")
        self.run("sub", "audit", "--group", "auditors", "--from", "start", "-n", 300)
        service = [QUIPU.with_name("orders-service"), self.environment["QUIPU_SERVERS"], self.service_page.split(":")[1]]
        self.service = self.start(service, "orders.log", stdin=subprocess.PIPE, text=True)

    def _workflows(self):
        flow, rules = self.dir / "review.yml", self.dir / "rules.yml"
        flow.write_text("{flow: review, steps: [{id: check, action: check}]}")
        rules.write_text("[{when: PermitFiled, then: [{flow: review, key: event.id}]}]")
        self.run("flow", "apply", flow)
        self.run("topic", "create", "permits", "--partitions", 1)
        process = self.start(["quipu", "rules", "run", rules, "--topic=permits", "--metrics", self.rules_page], "rules.log")
        address = self.nodes("http")[0]
        token = self.run("token", "create", "--user=admin").split()[0]
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        tls = ssl.create_default_context(cafile=self.environment["QUIPU_TLS_CA"])

        def post(path, **body):
            request = urllib.request.Request(f"https://{address}/v1/{path}", json.dumps(body).encode(), headers)
            with urllib.request.urlopen(request, timeout=60, context=tls) as response:
                return json.loads(response.read() or "{}")

        def review():
            post("topics/permits/events", type="PermitFiled")
            for task in post("flows/review/tasks", actions=["check"], max=10, wait="1s").get("tasks", []):
                post("flows/review/results", receipt=task["receipt"], result="succeeded")

        def repeat():
            while process.poll() is None:
                # The checks kill nodes.
                with suppress(OSError):
                    review()
                time.sleep(2)

        review()
        threading.Thread(target=repeat, daemon=True).start()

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
        """The example configuration with the test cluster's targets and shorter intervals."""
        config = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())
        config["global"] = {"scrape_interval": f"{SCRAPE_SECONDS}s", "evaluation_interval": f"{SCRAPE_SECONDS}s"}
        config["rule_files"] = [str(RULES)]
        config["alerting"]["alertmanagers"][0]["static_configs"][0]["targets"] = [self.alertmanager[7:]]
        nodes, services, own = config["scrape_configs"]
        nodes["static_configs"][0]["targets"] = self.nodes()
        # All nodes share one address here, so the port identifies them.
        del nodes["relabel_configs"]
        services["static_configs"][0]["targets"] = [self.service_page, self.rules_page]
        own["static_configs"][0]["targets"] = [self.prometheus[7:]]
        (self.dir / "prometheus.yml").write_text(yaml.safe_dump(config))
        self.start(["prometheus", f"--config.file={self.dir}/prometheus.yml", f"--storage.tsdb.path={self.dir}/tsdb",
                    f"--web.listen-address={self.prometheus[7:]}", "--log.level=warn"], "prometheus.log")
        wait_for("Prometheus to scrape", 60, lambda: len(self.query('up == 1')) == 6)
        # Counts from before the first scrape do not appear as an increase.
        self.faulty_orders(7)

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
