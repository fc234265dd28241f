"""cert-manager without Kubernetes: its schemas, and the Secrets that it would create, from openssl."""

import ipaddress
import json
import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

import jsonschema
import yaml

import install
from runner import ensure
from suite_outcome import CannotRun

MODULE = "github.com/cert-manager/cert-manager@v1.22.0"
MODULE_SUM = "h1:njxhmdsMEFv2dUChCbyZfQyFaSUXQ5g3XE/fjayFkn4="
KINDS = ("Certificate", "Issuer")
EXTENDED_USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


@cache
def schema(kind: str) -> dict:
    """The schema in cert-manager's own CRD. Go downloads the module once, into its cache."""
    if not shutil.which("go"):
        raise CannotRun("it needs go, to download cert-manager's CRDs")
    module = json.loads(install.require("go", "mod", "download", "-json", MODULE, cwd="/"))
    ensure(module["Sum"] == MODULE_SUM, f"{MODULE} has the checksum {module['Sum']}")
    text = (Path(module["Dir"]) / f"deploy/crds/cert-manager.io_{kind.lower()}s.yaml").read_text()
    crd = yaml.load(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))["spec"]
    (version,) = crd["versions"]
    found = strict(version["schema"]["openAPIV3Schema"])
    found["properties"]["apiVersion"] = {"enum": [f"{crd['group']}/{version['name']}"]}
    return found


def strict(described: dict) -> dict:
    """Rejects unknown fields, as the API server does with strict field validation."""
    if "properties" in described:
        described.setdefault("additionalProperties", False)
        for field in described["properties"].values():
            strict(field)
    if "items" in described:
        strict(described["items"])
    return described


def problems(document: dict) -> list[str]:
    """Where an object differs from its schema."""
    found = jsonschema.Draft4Validator(schema(document["kind"])).iter_errors(document)
    return [f"{document['kind']} at {'/'.join(map(str, it.path))}: {it.message}" for it in found]


def openssl(*words: object) -> None:
    """Runs openssl without the machine's configuration, which would add extensions."""
    if not shutil.which("openssl"):
        raise CannotRun("it needs openssl")
    env = {**os.environ, "OPENSSL_CONF": os.devnull}
    done = subprocess.run(["openssl", *map(str, words)], env=env, capture_output=True, text=True)
    ensure(done.returncode == 0, done.stderr)


def sign(spec: dict, out: Path, ca: Path | None) -> None:
    """Writes the files of a Certificate's Secret. Without a CA, the certificate is self-signed."""
    key = spec["privateKey"]
    ensure((key["algorithm"], key["size"]) == ("ECDSA", 256) and "encoding" not in key, f"{key} is not simulated")
    # cert-manager's default encoding of such a key is SEC 1, which this command writes too.
    openssl("ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", out / "tls.key")
    is_ca = spec.get("isCA", False)
    names = [f"URI:{it}" for it in spec.get("uris", [])] + [f"DNS:{it}" for it in spec.get("dnsNames", [])]
    names += [f"IP:{ipaddress.ip_address(it)}" for it in spec.get("ipAddresses", [])]
    extensions = {
        "basicConstraints": ["critical", f"CA:{str(is_ca).upper()}"],
        "keyUsage": ["critical", "digitalSignature", *(["keyEncipherment", "keyCertSign"] if is_ca else [])],
        "extendedKeyUsage": [EXTENDED_USAGES[it] for it in spec.get("usages", []) if it != "digital signature"],
        "subjectAltName": names,
    }
    words = [word for name, values in extensions.items() if values for word in ("-addext", f"{name}={','.join(values)}")]
    words += ["-CA", ca / "tls.crt", "-CAkey", ca / "tls.key"] if ca else []
    days = int(spec["duration"].removesuffix("h")) // 24
    openssl("req", "-x509", "-new", "-key", out / "tls.key", "-subj", f"/CN={spec['commonName']}", "-days", days, "-out", out / "tls.crt", *words)
    shutil.copy((ca or out) / "tls.crt", out / "ca.crt")


class Secrets:
    """The Secrets of a release, each a directory as the kubelet mounts it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def issue(self, documents: list[dict]) -> None:
        """Issues each Certificate."""
        issuers = {it["metadata"]["name"]: it["spec"] for it in documents if it["kind"] == "Issuer"}
        for spec in (it["spec"] for it in documents if it["kind"] == "Certificate"):
            issuer = issuers.get(spec["issuerRef"]["name"])
            if issuer is None:
                self.store(spec, self.external_ca())
            else:
                self.store(spec, self.directory / issuer["ca"]["secretName"] if "ca" in issuer else None)

    def external_ca(self) -> Path:
        """The CA of an issuer that is not part of the release."""
        if not (self.directory / "external").exists():
            key = {"algorithm": "ECDSA", "size": 256}
            self.store({"secretName": "external", "commonName": "external", "isCA": True, "duration": "87600h", "privateKey": key}, None)
        return self.directory / "external"

    def store(self, spec: dict, ca: Path | None) -> None:
        """Writes the files of a Secret."""
        secret = self.directory / spec["secretName"]
        secret.mkdir(parents=True)
        sign(spec, secret, ca)
        for file in secret.iterdir():
            file.chmod(0o440)

    def mounts(self, spec: dict, container: dict) -> dict[str, Path]:
        """The directory of each Secret that a container mounts, by its path in the container."""
        names = {it["name"]: it["secret"]["secretName"] for it in spec.get("volumes", []) if "secret" in it}
        return {it["mountPath"]: self.directory / names[it["name"]] for it in container.get("volumeMounts", []) if it["name"] in names}

    def local(self, text: str, spec: dict, container: dict) -> str:
        """Replaces the container's paths in a text, for a process that runs outside a container."""
        for place, source in self.mounts(spec, container).items():
            text = text.replace(f"{place}/", f"{source}/")
        return text
