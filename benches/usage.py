"""What the nodes of a fixture use, according to /proc. A list has one value for each node."""

import os
import re
from contextlib import suppress
from pathlib import Path


def of_nodes(cluster, file: str) -> list[str]:
    return [Path(f"/proc/{it.child.pid}/{file}").read_text() for it in cluster.nodes.values()]


def field(status: str, name: str) -> int:
    return int(re.search(rf"^{name}:\s*(\d+)", status, re.MULTILINE)[1])


def processor_seconds(cluster) -> list[float]:
    """The time in user space and in the kernel."""
    fields = (text.rpartition(")")[2].split() for text in of_nodes(cluster, "stat"))
    return [(int(it[11]) + int(it[12])) / os.sysconf("SC_CLK_TCK") for it in fields]


def resident_mib(cluster) -> list[float]:
    return [field(it, "VmRSS") / 1024 for it in of_nodes(cluster, "status")]


def anonymous_mib(cluster) -> list[float]:
    """The resident memory without the program's code and other mapped files."""
    return [field(it, "RssAnon") / 1024 for it in of_nodes(cluster, "status")]


def wake_ups_by_thread(cluster) -> dict[Path, int]:
    """How often each thread of all nodes has blocked, and so has had to be woken."""
    counts = {}
    for node in cluster.nodes.values():
        for thread in Path(f"/proc/{node.child.pid}/task").iterdir():
            # The thread may have exited meanwhile.
            with suppress(FileNotFoundError, ProcessLookupError):
                counts[thread] = field((thread / "status").read_text(), "voluntary_ctxt_switches")
    return counts
