"""The Kubernetes node: its programs, images and volumes."""

import hashlib
import json
import os
import secrets
import shutil
import subprocess
import tempfile
from pathlib import Path

import yaml

from runner import BINARY, DEPLOY, Failed, ensure

STATE = Path(os.environ["KUBECONFIG"]).parent
CHART = DEPLOY / "helm/quipu"
#: The binary of the image. A build during the run does not change it.
QUIPU = STATE / "bin/quipu"
#: Seconds until a command or a wait fails. It is long enough for a busy machine.
WAIT = 300
SPARE_VOLUMES = 20


def run(*words: object, fails: bool = False, **options) -> str:
    """The output of a command. With `fails`, the command must fail, and its errors are returned too."""
    words = list(map(str, words))
    try:
        # Longer than WAIT, so that a command with its own timeout can report the cause.
        done = subprocess.run(words, capture_output=True, text=True, timeout=WAIT + 30, **options)
    except subprocess.TimeoutExpired as error:
        raise Failed(f"{error}\n{(error.stderr or b'').decode()}") from None
    ensure(bool(done.returncode) == fails, f"`{' '.join(words)}` exited with code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout + done.stderr if fails else done.stdout


def apply(*objects: dict) -> None:
    run("kubectl", "apply", "--filename=-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def import_image(root: Path, configs: dict[str, dict]) -> None:
    """Imports an image for each name and configuration, with this directory as its only layer."""
    with tempfile.TemporaryDirectory(dir=STATE) as name:
        directory = Path(name)
        run("tar", "-cf", directory / "layer.tar", "-C", root, ".")
        layers = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256((directory / "layer.tar").read_bytes()).hexdigest()]}
        for tag, config in configs.items():
            (directory / tag).write_text(json.dumps({"architecture": "amd64", "os": "linux", "config": config, "rootfs": layers}))
        (directory / "manifest.json").write_text(json.dumps([{"Config": it, "RepoTags": [it], "Layers": ["layer.tar"]} for it in configs]))
        run("tar", "-cf", "image.tar", *os.listdir(directory), cwd=directory)
        run("ctr", "--namespace=k8s.io", "images", "import", directory / "image.tar")
    shutil.rmtree(root)


def import_images() -> None:
    """Builds the chart's default image as the Dockerfile does, `quipu:next`, and `busybox:1`, which is also the pods' sandbox."""
    stamp, wanted = STATE / "images", f"{BINARY} {BINARY.stat().st_mtime_ns}"
    if stamp.exists() and stamp.read_text() == wanted:
        return
    root = STATE / "image"
    shutil.rmtree(root, ignore_errors=True)
    (root / "bin").mkdir(parents=True)
    run(shutil.copy(next((STATE.parent / "packages/debian").glob("**/bin/busybox")), root), "--install", root / "bin")
    import_image(root, {"busybox:1": {"Cmd": ["/bin/sleep", "inf"], "User": "65535"}})
    run("strip", "--output-file", QUIPU, BINARY)
    run(DEPLOY / "rootfs.sh", QUIPU, root)
    lines = dict(line.partition(" ")[::2] for line in (DEPLOY / "Dockerfile").read_text().splitlines())
    config = {
        "Entrypoint": json.loads(lines["ENTRYPOINT"]),
        "Cmd": json.loads(lines["CMD"]),
        "User": lines["USER"],
        "WorkingDir": lines["WORKDIR"],
        "Env": [lines["ENV"]],
        "Volumes": {it: {} for it in json.loads(lines["VOLUME"])},
    }
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
    import_image(root, {f"quipu:{version}": config, "quipu:next": {**config, "Labels": {"release": "next"}}})
    stamp.write_text(wanted)


def provide_volumes() -> None:
    """Creates the default storage class and refills its local volumes. A volume serves only one claim."""
    objects = [{
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True,
    }]
    volumes = json.loads(run("kubectl", "get", "pv", "--output=json"))["items"]
    for volume in volumes:
        if volume["status"]["phase"] == "Released":
            shutil.rmtree(STATE / "volumes" / volume["metadata"]["name"], ignore_errors=True)
    for _ in range(SPARE_VOLUMES - sum("claimRef" not in it["spec"] for it in volumes)):
        path = STATE / "volumes" / secrets.token_hex(4)
        path.mkdir(parents=True)
        objects.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": {
            "capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local", "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}},
        }})
    apply(*objects)


def running_nodes() -> int:
    """The number of `quipu serve` processes. The status of pods lags behind it by seconds."""
    count = 0
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            count += Path(f"/proc/{pid}/cmdline").read_bytes().startswith(b"/usr/bin/quipu\0serve\0")
        except (FileNotFoundError, ProcessLookupError):
            pass
    return count
