"""SeaweedFS as an S3 server on loopback. As a program, it prints its variables and runs until Ctrl-C."""

import hashlib
import json
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "kafka"))

import install
from node import Fixture, Process, until

VERSION = "4.18"
KEY, SECRET = "quipu-test", "quipu-test-secret"


def executable() -> Path:
    def create(directory: Path) -> None:
        options = ["--quiet", "--yes", "--prefix", directory / "env", "--channel", "conda-forge"]
        install.require("micromamba", "create", *options, f"seaweedfs={VERSION}")

    return install.cached(f"seaweedfs-{VERSION}", [], create) / "env/bin/weed"


class Seaweed:
    """A server at `address` with the empty bucket `url`. `environment` has the AWS_* variables."""

    url = "s3://quipu"
    reserve_address = Fixture.reserve_address

    def __enter__(self):
        with ExitStack() as self.resources:
            self.start(Path(self.resources.enter_context(tempfile.TemporaryDirectory(prefix="quipu-s3-"))))
            self.resources = self.resources.pop_all()
        return self

    def __exit__(self, *_) -> None:
        self.resources.close()

    def start(self, home: Path) -> None:
        identity = {"name": KEY, "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
        (home / "s3.json").write_text(json.dumps({"identities": [identity]}))
        names = [f"{part}.{port}" for part in ("master", "volume", "filer", "s3") for port in ("port", "port.grpc")]
        ports = {name: self.reserve_address().split(":")[1] for name in names}
        options = ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=.", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
        options += ["-master.raftHashicorp", "-master.electionTimeout=1s", "-master.telemetry=false"]
        options += ["-master.volumeSizeLimitMB=256", "-volume.max=100", *(f"-{it}={ports[it]}" for it in ports)]
        self.process = Process([executable(), "server", *options], home, {"HOME": str(home)})
        self.resources.callback(self.process.kill)
        self.address = f"127.0.0.1:{ports['s3.port']}"
        self.environment = {
            "AWS_ENDPOINT_URL": f"http://{self.address}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
        }
        until("a bucket in SeaweedFS", self.create_bucket)

    def create_bucket(self) -> bool:
        assert self.process.child.poll() is None, self.process.output()
        return self.request("PUT").returncode == 0

    def warm_up(self) -> None:
        """Waits until writes are fast. A new server delays all but the first for about 15 s."""
        content = "x" * 10_000
        digest = hashlib.sha256(content.encode()).hexdigest()
        headers = ["-HContent-Type: application/octet-stream", f"-Hx-amz-content-sha256: {digest}"]
        for _ in range(2):
            self.request("PUT", "/warm-up", *headers, "--data-binary", content).check_returncode()

    def request(self, method: str, path: str = "", *options: str) -> subprocess.CompletedProcess:
        """Sends a request for the bucket, or for a path in it."""
        login = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY}:{SECRET}"]
        command = ["curl", "--fail", "--noproxy", "*", "--max-time", "60", *login, f"-X{method}"]
        return subprocess.run([*command, *options, f"{self.address}/quipu{path}"], capture_output=True)

    def read(self, name: str) -> bytes:
        response = self.request("GET", f"/{name}")
        assert response.returncode == 0, f"cannot read {name}: {response.stderr[-200:]}"
        return response.stdout

    def names(self, folder: str) -> list[str]:
        """The objects at any depth below a folder of the bucket's root."""
        listing = self.read(f"?prefix={folder}%2F").decode()
        assert "<IsTruncated>false" in listing, f"the objects in {folder} do not fit into one listing"
        return re.findall(r"<Key>([^<]*)</Key>", listing)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt), Seaweed() as s3:
        print("export", *(f"{name}={value}" for name, value in s3.environment.items()), flush=True)
        s3.process.child.wait()
