#!/usr/bin/env python3
"""Checks everything in deploy/ without Kubernetes, a container engine or a network.

    python3 deploy/tests/run.py [suite …] [--update] [--only TEXT] [--skip TEXT]

Suites: helm, compose, image, systemd, package, pods; all of them by default. `pods` starts what the chart
renders as real processes in network namespaces, which takes two minutes.

The checks compare with the sources in this checkout and with the `quipu` binary in QUIPU_BIN, or in
~/.cache/quipu/target/debug by default. Python packages are installed once, in a virtual environment
under ~/.cache/quipu/venv, and cert-manager's CRDs once, as a Go module.
"""

import argparse
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
REQUIREMENTS = HERE / "requirements.txt"
SUITES = ("helm", "compose", "image", "systemd", "package")
# Needs network namespaces, and root to create them.
IN_NAMESPACES = ("pods",)
# Exit code if the required tools cannot be installed.
NOT_CHECKED = 3


def enter_venv() -> None:
    """Re-executes in the virtual environment, creating it first if it is missing or outdated."""
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
    venv = cache / "quipu/venv/deploy"
    python = venv / "bin/python"
    if Path(sys.prefix) == venv:
        return
    venv.parent.mkdir(parents=True, exist_ok=True)
    # Lock, so that concurrent runs create the environment only once.
    lock = open(venv.parent / "deploy.lock", "w")
    fcntl.flock(lock, fcntl.LOCK_EX)
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    wanted = hashlib.sha256(version.encode() + REQUIREMENTS.read_bytes()).hexdigest()
    stamp = venv / "requirements.sha256"
    if not stamp.is_file() or stamp.read_text() != wanted:
        print(f"installing what the checks need into {venv} (once)", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", "--clear", venv], check=True)
        install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        if subprocess.run([*install, "--no-deps", "-r", REQUIREMENTS]).returncode != 0:
            print("the packages cannot be installed: nothing was checked", file=sys.stderr)
            sys.exit(NOT_CHECKED)
        stamp.write_text(wanted)
    lock.close()
    os.execv(python, [str(python), *sys.argv])


def every_suite() -> list[str]:
    """All suites that can run on this machine."""
    probe = f"quipu-probe-{os.getpid()}"
    if shutil.which("ip") and subprocess.run(["ip", "netns", "add", probe], capture_output=True).returncode == 0:
        subprocess.run(["ip", "netns", "del", probe], check=True)
        return [*SUITES, *IN_NAMESPACES]
    print(f"NOT checked, for want of network namespaces: {', '.join(IN_NAMESPACES)}")
    return list(SUITES)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("suites", nargs="*", metavar="suite", help="which to run")
    parser.add_argument("--update", action="store_true", help="write generated files anew")
    parser.add_argument("--only", default="", metavar="TEXT", help="checks whose name has this text")
    parser.add_argument("--skip", metavar="TEXT", help="leave out checks whose name has this text")
    options = parser.parse_args()
    unknown = set(options.suites) - {*SUITES, *IN_NAMESPACES}
    if unknown:
        parser.error(f"unknown suite: {', '.join(sorted(unknown))}")
    enter_venv()
    sys.path.insert(0, str(HERE))
    sys.dont_write_bytecode = True
    import runner

    return runner.run(options.suites or every_suite(), options.update, options.only, options.skip)


if __name__ == "__main__":
    sys.exit(main())
