"""The three nodes that all steps share. They require TLS and a login."""

import json
import os
import ssl
import sys

import httpx2
import pytest
from node import QUIPU, WAIT, Process, until
from scene import WebCluster
from suite_outcome import CannotRun


class Site(WebCluster):
    def start_nodes(self) -> None:
        super().start_nodes()
        self.environment |= {"PYTHONPATH": os.pathsep.join(sys.path), "QUIPU_URL": ",".join(self.urls.values())}
        actions = ("publish", "subscribe", "join", "create", "alter", "reset")
        self.service = self.login("service", "inspect", *(f"{it}:*" for it in actions))

    def login(self, user: str, *rules: str) -> dict[str, str]:
        """The variables with which a program has only these rights."""
        return {"QUIPU_TOKEN": self.token(user, *rules), "QUIPU_TLS_CERT": "", "QUIPU_TLS_KEY": ""}

    def python(self, *arguments: object, **login: str) -> Process:
        return self.start([sys.executable, "-B", *arguments], **self.service | login)

    def rust(self, example: str, *arguments: str) -> Process:
        return self.start([QUIPU.parent / "examples" / example, *arguments], **self.service)

    def sink(self, name: str, topic: str, target: dict) -> Process:
        (self.home / f"{name}.yaml").write_text(json.dumps({"sinks": [{"name": name, "topics": [topic], **target}]}))
        return self.start(["quipu", "sink", "run", f"{name}.yaml"], **self.service)

    def wait_committed(self, group: str, count: int, member: Process) -> None:
        until(f"{count} events of {group}", lambda: member.assert_running() or self.committed(group) == count)

    def documents(self, *arguments: str) -> list[dict]:
        """The output of a command that prints one JSON document per line."""
        return [json.loads(it) for it in self.quipu(*arguments, "-o", "json")]

    def http(self, method: str, path: str, role: str | None = "admin", **options) -> httpx2.Response:
        headers = {"authorization": f"Bearer {self.tokens[role]}"} if role else {}
        tls = ssl.create_default_context(cafile=self.environment["QUIPU_TLS_CA"])
        return httpx2.request(method, self.urls[1] + path, headers=headers, verify=tls, timeout=WAIT, **options)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    """Skips a step whose counterpart cannot be installed. run.py reports it as not run."""
    try:
        return (yield)
    except CannotRun as reason:
        pytest.skip(str(reason))


@pytest.fixture(scope="session")
def site():
    with Site("journal.file-bytes=4MiB", "audit.interval=5s") as site:
        yield site


@pytest.fixture
def cluster(site, monkeypatch):
    """Connects the Python package. After the step, stops its programs and restarts the killed nodes."""
    for name in ("QUIPU_URL", "QUIPU_TLS_CA", "QUIPU_TOKEN"):
        monkeypatch.setenv(name, (site.environment | site.service)[name])
    yield site
    print(site.output())
    site.kill_programs()
    for node, process in site.nodes.items():
        if process.child.poll() is not None:
            assert process.child.returncode == -9, f"node {node} has exited on its own"
            site.start_node(node)
    site.wait_healthy()
