"""A temporary PostgreSQL server."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import Callable, Iterator

import install
from cluster import Cluster
from node import WAIT, until


def programs() -> Path:
    """The directory of its programs. Installs Debian's package if it is missing, which only root can do."""

    def find() -> Path | None:
        return max((it.parent for it in Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)

    if not find():
        install.debian("postgresql")
    return find()


def url(port: str) -> str:
    return f"postgres://postgres@127.0.0.1:{port}/postgres"


@contextmanager
def database(cluster: Cluster, programs: Path, port: str) -> Iterator[Callable[[str], list[str]]]:
    """Runs a temporary server, and yields a function that executes a statement."""
    with tempfile.TemporaryDirectory(prefix="quipu-postgresql-") as data:
        launch = ["env", f"--chdir={data}"]
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(data, "postgres")
            launch += ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        cluster.run([*launch, programs / "initdb", "--no-sync", "--auth=trust", "--username=postgres", data])
        settings = ["--wal_level=logical", "--fsync=off", "--listen_addresses=127.0.0.1", "--unix_socket_directories="]
        server = cluster.start([*launch, programs / "postgres", "-D", data, f"--port={port}", *settings])
        login = ["--host=127.0.0.1", f"--port={port}", "--username=postgres"]
        try:
            until("PostgreSQL", lambda: subprocess.run([programs / "pg_isready", "--quiet", *login]).returncode == 0)
            yield lambda statement: cluster.run([programs / "psql", *login, "--command", statement])
        finally:
            # Unlike SIGKILL, this also stops the server's children and frees its shared memory.
            server.child.send_signal(signal.SIGQUIT)
            server.child.wait(WAIT)
