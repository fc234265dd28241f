"""Checks of the suite `helm` that need cert-manager's schemas, certificates or a running node."""

import copy
import re
import shlex
import tempfile
from contextlib import contextmanager
from pathlib import Path

import cert_manager
import chart
import invariants
import live_node
from chart import cases
from invariants import of_kind
from product import write_config
from runner import Context, ensure


class Release:
    """Rendered objects with their Secrets, for processes outside a container."""

    def __init__(self, documents: list[dict], directory: Path) -> None:
        self.documents, self.directory = documents, directory
        self.secrets = cert_manager.Secrets(directory)
        self.secrets.issue(documents)
        self.spec = of_kind(documents, "StatefulSet")[0]["spec"]["template"]["spec"]
        self.node = self.spec["containers"][0]

    def configs(self) -> list[str]:
        """The configuration file of each pod."""
        files = of_kind(self.documents, "ConfigMap")[0]["data"].values()
        return [self.secrets.local(text, self.spec, self.node) for text in files]

    def login(self, spec: dict) -> dict[str, str]:
        """The credentials in the environment of a pod's first container."""
        container = spec["containers"][0]
        env = invariants.environment(container, "pod", {})
        return {name: self.secrets.local(env[name], spec, container) for name in invariants.LOGIN}


@contextmanager
def release(documents: list[dict]):
    """The release, with its Secrets in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="quipu-secrets-") as directory:
        yield Release(documents, Path(directory))


def check_cert_manager(context: Context) -> None:
    """issuers and certificates are valid in cert-manager's CRDs, which reject invalid ones"""
    found = [it for values in cases().values() for it in chart.documents(chart.render(values)) if it["kind"] in cert_manager.KINDS]
    for document in found:
        ensure(not cert_manager.problems(document), f"{cert_manager.problems(document)}")
    for kind, change in (
        ("Certificate", lambda it: it["spec"].update(uriSANs=["spiffe://quipu/node"])),
        ("Certificate", lambda it: it["spec"].update(usages=["clientAuth"])),
        ("Certificate", lambda it: it["spec"].pop("secretName")),
        ("Certificate", lambda it: it.update(apiVersion="cert-manager.io/v1alpha2")),
        ("Issuer", lambda it: it["spec"].update(ca={"secret": "quipu-ca"})),
    ):
        document = copy.deepcopy(of_kind(found, kind)[0])
        change(document)
        ensure(cert_manager.problems(document), f"not rejected: {document}")


def check_certificates_fit(context: Context) -> None:
    """every node accepts the certificate that the chart requests: hosts, name, usages and key"""

    def rejections(documents: list[dict]) -> str:
        with release(documents) as made:
            answers = [context.product.run("cert", "check", "--config", str(write_config(made.directory, "quipu.toml", text))) for text in made.configs()]
        ensure(all(it.returncode != 0 or it.stdout.count("is valid until") == 2 for it in answers), "TLS is off")
        return "".join(it.stderr for it in answers if it.returncode != 0)

    for name in ("defaults", "external", "everything"):
        words = rejections(chart.documents(chart.render(cases()[name])))
        ensure(not words, f"{name}: {words}")
    for field, expected in (("dnsNames", "clients connect to quipu-1."), ("uris", "spiffe://quipu/node"), ("usages", "client auth")):
        documents = chart.documents(chart.render({"replicas": 1}))
        spec = next(it["spec"] for it in of_kind(documents, "Certificate") if it["metadata"]["name"] == "quipu-nodes")
        spec[field].pop(-1 if field == "usages" else 0)
        words = rejections(documents)
        ensure(expected in words, f"{field}: {expected!r} is not in {words!r}")


def check_own_secrets(context: Context) -> None:
    """with tls.source=secret, every node accepts the files that the commands in README.md create"""
    page = (chart.CHART / "README.md").read_text()
    with release(chart.documents(chart.render({"tls": {"source": "secret"}}))) as made:
        for line in re.findall(r"^\$ quipu (cert .*)$", page, re.MULTILINE):
            answer = context.product.run(*shlex.split(line), "--dir", str(made.directory / "certs"))
            ensure(answer.returncode == 0, f"{line}: {answer.stderr}")
        for name, source in re.findall(r"create secret generic (\S+) --from-file=(\S+)", page):
            (made.directory / name).symlink_to(source)
        for text in made.configs():
            answer = context.product.run("cert", "check", "--config", str(write_config(made.directory, "quipu.toml", text)))
            ensure(answer.stdout.count("is valid until") == 2, answer.stdout + answer.stderr)
        ensure(all(Path(it).is_file() for it in made.login(made.spec).values()), "the Secret of admin lacks a file")


def check_probes_answer(context: Context) -> None:
    """a node with the rendered settings responds to probes, the scrape and the hooks, and rejects a client without a login"""
    topology = copy.deepcopy(cases()["everything"]["topology"])
    topology["topics"][0].update(replication=1, config={"retention-time": "90d", "min-insync": "1"})
    config = {"cluster": {"name": "prod", "shards-per-node": 1}, "storage": {"min-free": "64MiB"}}
    documents = chart.documents(chart.render({"replicas": 1, "config": config, "topology": topology, "monitoring": {"serviceMonitor": {"enabled": True}}}))
    with release(documents) as made, live_node.running(context.product, made.configs()[0]) as running:
        paths = [made.node[probe]["httpGet"]["path"] for probe in ("startupProbe", "livenessProbe", "readinessProbe")]
        paths += [it["path"] for it in of_kind(documents, "ServiceMonitor")[0]["spec"]["endpoints"]]
        for path in paths:
            status, body = running.get(path)
            ensure(status == 200, f"{path}: {status} {body}")
        ensure(running.get("/health/redy")[0] == 404, "a path that is not there is not answered")
        ensure("quipu_build_info" in running.get("/metrics")[1], "metrics are ours")

        def succeeds(spec: dict, *words: str) -> str:
            answer = running.quipu(*words, env=made.login(spec))
            ensure(answer.returncode == 0, f"{words}: {answer.stdout}{answer.stderr}")
            return answer.stdout + answer.stderr

        file = running.directory / "topology.yaml"
        file.write_text(next(it["data"]["topology.yaml"] for it in of_kind(documents, "ConfigMap") if "topology.yaml" in it["data"]))
        hook = of_kind(documents, "Job")[0]["spec"]["template"]["spec"]
        for flag, expected in (("--dry-run", "fees"), ("--yes", "fees"), ("--dry-run", "")):
            said = succeeds(hook, "cluster", "apply", "--file", str(file), flag)
            ensure(expected in said, said)
        succeeds(made.spec, "access", "test", "--as", "ana", "publish:fees")
        test = of_kind(documents, "Pod")[0]["spec"]
        succeeds(test, *test["containers"][0]["args"])
        anonymous = running.quipu("topic", "list", "--tls-ca", made.login(test)["QUIPU_TLS_CA"])
        ensure(anonymous.returncode == 4, f"without a login: {anonymous.returncode} {anonymous.stderr}")
