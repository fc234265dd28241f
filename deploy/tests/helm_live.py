"""Checks of the suite `helm` that need cert-manager's schemas or certificates."""

import copy
import re
import shlex
import tempfile
from contextlib import contextmanager
from pathlib import Path

import cert_manager
import chart
import invariants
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
        (directory / "quipu-oidc").mkdir()
        write_config(directory / "quipu-oidc", "client-secret", "0123456789abcdef" * 2)
        self.spec = of_kind(documents, "StatefulSet")[0]["spec"]["template"]["spec"]
        self.node = self.spec["containers"][0]

    def checked(self, context: Context):
        """The result of `quipu cert check` in each pod."""
        for _, env in invariants.environments(self.documents):
            yield context.product.run("cert", "check", env={name: self.secrets.local(it, self.spec, self.node) for name, it in env.items()})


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
            answers = list(made.checked(context))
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
        for answer in made.checked(context):
            ensure(answer.stdout.count("is valid until") == 2, answer.stdout + answer.stderr)
        ensure((made.directory / "quipu-admin/tls.key").is_file(), "the Secret of admin has no key")
