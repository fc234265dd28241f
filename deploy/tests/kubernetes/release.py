"""A release of the chart, and the commands with which an operator changes and inspects it."""

import json
import re
import secrets
import shutil
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import api
import gitops
import machine
import namespaces
from catalog import GITOPS, HELM_3
from machine import CHART, IMAGE, QUIPU, STATE, run, until
from operation import operate
from runner import Failed, ensure

#: The values of every installation: a small machine, with TLS and logins.
VALUES = (f"--values={CHART}/values-laptop.yaml", f"--values={Path(__file__).with_name('values.yaml')}", f"image.repository={IMAGE}")


def ensure_in(expected: str, text: str) -> None:
    ensure(expected in text, f"{expected!r} is not in: {text}")


def is_ready(pod: dict) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Release:
    """The release `quipu` of one scenario.

    Commands take the options of `machine.run`. Installations, upgrades and rollbacks take those of
    `operation.operate`, and values: each is `key=value`, a dictionary or a flag of Helm.
    """

    def __init__(self, tool: str, is_verbose: bool) -> None:
        self.tool = tool
        self.is_verbose = is_verbose
        self.namespace = ""
        self.locks = ExitStack()
        #: The commands so far, with their times.
        self.steps: list[str] = []
        #: The longest pause of each producer.
        self.pauses: dict[str, float] = {}

    @property
    def host(self) -> str:
        return f"quipu.{self.namespace}.svc.cluster.local"

    @property
    def directory(self) -> Path:
        """For the scenario's files. It is deleted with the namespace."""
        assert self.namespace, "there is no namespace yet"
        return namespaces.DIRECTORIES / self.namespace

    @property
    def certs(self) -> Path:
        return self.directory / "certs"

    def record(self, *words: object) -> None:
        step = " ".join(map(str, words))
        self.steps.append(f"{time.strftime('%T')} {step}\n")
        if self.is_verbose:
            print(f"    $ {step}")

    def kubectl(self, *words: object, **options) -> str:
        self.record("kubectl", *words)
        return run("kubectl", "--namespace", self.namespace, *words, **options)

    def helm(self, *words: object, **options) -> str:
        self.record("helm", *words)
        return run(HELM_3 if self.tool == GITOPS else self.tool, "--namespace", self.namespace, *words, **options)

    def apply(self, *objects: dict) -> None:
        self.kubectl("apply", "--filename=-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def delete(self, *words: str) -> None:
        """Deletes each `KIND/NAME`, and waits until it is gone or replaced. kubectl's own wait can miss a replacement, and never end."""

        def uids() -> set[str]:
            found = [api.find(it, self.namespace) for it in words if not it.startswith("-")]
            return {it["metadata"]["uid"] for it in found if it}

        before = uids()
        self.kubectl("delete", *words, "--wait=false")
        until(f"the deletion of {words}", lambda: before.isdisjoint(uids()))

    def exec(self, ordinal: int, *words: object, **options) -> str:
        return self.kubectl("exec", f"quipu-{ordinal}", "--", "quipu", *words, **options)

    def quipu(self, *words: object, **options) -> str:
        """Runs a command as `admin`, through the service."""
        self.record("quipu", *words)
        admin = self.certs / "user-admin"
        login = {"QUIPU_TLS_CA": admin / "ca.crt", "QUIPU_TLS_CERT": admin / "tls.crt", "QUIPU_TLS_KEY": admin / "tls.key"}
        return run(QUIPU, "--servers", f"{self.host}:9192", *words, **{"env": login, **options})

    def ask(self, *words: object) -> str:
        """Like `quipu`, but also without TLS. Unlike `exec`, it does not use up a pod's small share of the CPU."""
        variables = {it["name"] for it in self.get("pod/quipu-1")["spec"]["containers"][0]["env"]}
        options = {} if "QUIPU_TLS_CERT" in variables else {"env": {}}
        return self.quipu(*words, **options)

    def prepare(self) -> None:
        """Deletes the previous installation, and creates a namespace with the two Secrets."""
        self.close()
        self.namespace, lock = namespaces.create()
        self.locks.enter_context(lock)
        print(f"    namespace {self.namespace}")
        run(QUIPU, "cert", "init", "--dir", self.certs)
        self.issue()

    def close(self, keeps_namespace: bool = False) -> None:
        with self.locks:
            if self.namespace and keeps_namespace:
                namespaces.keep(self.namespace)
                print(f"kept until `kubectl delete namespace {self.namespace} --wait=false`, with its files in {self.directory}")
            elif self.namespace:
                namespaces.delete(self.namespace)
        self.namespace = ""

    def node_ports(self) -> list[int]:
        """Reserves nine ports that end in 1 to 9, for as long as the namespace exists."""
        ports, lock = machine.reserve_node_ports()
        self.locks.enter_context(lock)
        return ports

    def issue(self, *words: str) -> None:
        """Issues the nodes' certificate and writes the Secrets."""
        pods = f"*.quipu-headless.{self.namespace}.svc.cluster.local"
        run(QUIPU, "cert", "node", "--dir", self.certs, "--shared", "--host", pods, "--host", self.host, *words)
        self.apply(*({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
            "stringData": {it.name: it.read_text() for it in (self.certs / source).iterdir()},
        } for name, source in (("quipu-tls", "nodes"), ("quipu-admin", "user-admin"))))

    def flag(self, value: str | dict) -> str:
        if isinstance(value, str):
            return value if value.startswith("-") else f"--set={value}"
        file = self.directory / f"values-{secrets.token_hex(3)}.json"
        file.write_text(json.dumps(value))
        return f"--values={file}"

    def command(self, verb: str, *words: object) -> list[str]:
        program = [sys.executable, gitops.__file__] if self.tool == GITOPS else [self.tool]
        return [*program, verb, "quipu", *map(str, words), f"--namespace={self.namespace}"]

    def change(self, verb: str, *words: object, **options) -> str:
        self.record(self.tool, verb, *words)
        machine.provide_volumes()
        output = operate(self.namespace, self.command(verb, *words), **options)
        self.steps.append(output)
        return output

    def install(self, *values: str | dict, **options) -> str:
        """Installs into a new namespace."""
        self.prepare()
        return self.reinstall(*values, **options)

    def reinstall(self, *values: str | dict, **options) -> str:
        return self.change("install", CHART, *map(self.flag, VALUES + values), **options)

    def upgrade(self, *values: str | dict, **options) -> str:
        return self.change("upgrade", CHART, "--reuse-values", *map(self.flag, values), **options)

    def rollback(self, revision: int | None = None, *flags: str, **options) -> str:
        """By default, it returns to the revision before the latest, even if that one failed."""
        return self.change("rollback", revision or self.revision() - 1, *flags, **options)

    def uninstall(self) -> None:
        self.change("uninstall")
        until("the pods to stop", lambda: not self.pods())

    def revision(self) -> int:
        return json.loads(run(*self.command("history", "--output=json")))[-1]["revision"]

    def three(self) -> None:
        """Installs three pods, and waits until they are healthy."""
        self.install()
        self.settled(3)

    def get(self, what: str, selector: str = "") -> dict:
        """Gets `pod/NAME`, or `pods` with an optional `--selector=…`."""
        assert not selector or selector.startswith("--selector="), selector
        return api.get(what, self.namespace, selector.removeprefix("--selector="))

    def logs(self, pod: str, container: str | None = None) -> str:
        """The log of one container, or those of all."""
        return api.log(self.namespace, pod, container) if container else api.logs(self.get(f"pod/{pod}"))

    def hooks(self) -> dict[str, dict]:
        """The pods of hooks by name."""
        return {it["metadata"]["name"]: it for it in self.get("pods")["items"] if gitops.is_hook(it)}

    def pods(self) -> dict[int, dict]:
        """The pods of the StatefulSet by ordinal."""
        found = self.get("pods", "--selector=statefulset.kubernetes.io/pod-name")["items"]
        return {int(it["metadata"]["labels"]["apps.kubernetes.io/pod-index"]): it for it in found}

    def containers(self, field: str = "containerID") -> dict[int, str]:
        """A field of each container's status by ordinal. The ID changes at every restart."""
        return {ordinal: it["status"].get("containerStatuses", [{}])[0].get(field) for ordinal, it in self.pods().items()}

    def cluster(self) -> dict:
        return json.loads(self.ask("cluster", "info", "--output=json"))

    def nodes(self) -> dict[int, int]:
        """The node IDs by ordinal."""
        return {int(re.match(r"quipu-(\d+)", it["address"])[1]): it["node_id"] for it in self.cluster()["nodes"]}

    def volume(self, ordinal: int, name: str = "data") -> Path:
        return STATE / "volumes" / self.get(f"pvc/{name}-quipu-{ordinal}")["spec"]["volumeName"]

    def settled(self, count: int) -> dict:
        """Waits until exactly this many pods are updated and ready, and are all the members of a healthy cluster, which it returns."""
        self.record("waiting for a healthy cluster of", count)

        def healthy_cluster() -> dict:
            nodes = self.get("statefulset/quipu")
            ensure(gitops.is_healthy(nodes), f"the rollout has not finished: {nodes['status']}")
            ready = {ordinal: is_ready(it) for ordinal, it in self.pods().items()}
            ensure(list(ready.values()) == [True] * count, f"ready: {ready}")
            cluster = self.cluster()
            ensure([it["is_alive"] for it in cluster["nodes"]] == [True] * count, f"{cluster['nodes']}")
            ensure(all(it["leader"] and not it["leaving"] for it in cluster["shards"]), f"{cluster['shards']}")
            self.ask("cluster", "health")
            return cluster

        return until(f"a healthy cluster of {count}", healthy_cluster)

    @contextmanager
    def held_down(self, ordinal: int):
        """Stops a pod. Its successor cannot mount the volume until the block ends."""
        volume = self.volume(ordinal)
        hidden = volume.rename(volume.with_suffix(".hidden"))
        self.delete(f"pod/quipu-{ordinal}", "--now")
        yield
        hidden.rename(volume)
        # The kubelet would retry the mount only after minutes.
        self.delete(f"pod/quipu-{ordinal}", "--now", "--ignore-not-found")

    def save_logs(self, directory: Path) -> None:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        print(f"logs: {directory}")
        (directory / "steps.log").write_text("".join(self.steps))
        for log in self.directory.glob("*.log"):
            shutil.copy(log, directory)
        for log in STATE.glob("log/*.log"):
            lines = log.read_text(errors="replace").splitlines(keepends=True)
            (directory / log.name).write_text("".join([it for it in lines[:-50] if self.namespace in it] + lines[-50:]))

        # Pods may be deleted meanwhile, or Kubernetes itself may have failed.
        for pod in Path("/var/log/pods").glob(f"{self.namespace}_*"):
            with suppress(OSError):
                shutil.copytree(pod, directory / "pods" / pod.name.partition("_")[2])
        with suppress(Failed):
            print(self.kubectl("get", "pods"), end="")
            (directory / "events.log").write_text(self.kubectl("events"))
            for name, pod in self.hooks().items():
                print(f"{name}:", *api.logs(pod).splitlines()[-5:], sep="\n    ")
