#!/usr/bin/env python3
"""Checks everything in deploy/ without Kubernetes, a container engine or a network.

    python3 deploy/tests/run.py [suite …] [--update] [--only TEXT] [--skip TEXT]

Suites: helm, compose, image, systemd, package; all of them by default.

The checks compare with the sources in this checkout and with the `quipu` binary in QUIPU_BIN, or in
~/.cache/quipu/target/debug by default. Python packages are installed once, in a virtual environment
under ~/.cache/quipu/venv, and cert-manager's CRDs once, as a Go module.
"""

import argparse
import fcntl
import hashlib
import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "quipu"
SUITES = ("helm", "compose", "image", "systemd", "package")
# Exit code if the required tools cannot be installed.
NOT_CHECKED = 3


def enter_venv(name: str, requirements: Path, failure_code: int) -> None:
    """Re-executes in the virtual environment, creating it first if it is missing or outdated."""
    venv = CACHE / "venv" / name
    python = venv / "bin/python"
    if Path(sys.prefix) == venv:
        return
    venv.parent.mkdir(parents=True, exist_ok=True)
    # Lock, so that concurrent runs create the environment only once.
    lock = open(venv.parent / f"{name}.lock", "w")
    fcntl.flock(lock, fcntl.LOCK_EX)
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    wanted = hashlib.sha256(version.encode() + requirements.read_bytes()).hexdigest()
    stamp = venv / "requirements.sha256"
    if not stamp.is_file() or stamp.read_text() != wanted:
        print(f"installing what the checks need into {venv} (once)", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", "--clear", venv], check=True)
        install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        if subprocess.run([*install, "--no-deps", "-r", requirements]).returncode != 0:
            print("the packages cannot be installed: nothing was checked", file=sys.stderr)
            sys.exit(failure_code)
        stamp.write_text(wanted)
    lock.close()
    os.execv(python, [str(python), *sys.argv])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("suites", nargs="*", metavar="suite", help="which to run")
    parser.add_argument("--update", action="store_true", help="write generated files anew")
    parser.add_argument("--only", default="", metavar="TEXT", help="checks whose name has this text")
    parser.add_argument("--skip", metavar="TEXT", help="leave out checks whose name has this text")
    options = parser.parse_args()
    unknown = set(options.suites) - set(SUITES)
    if unknown:
        parser.error(f"unknown suite: {', '.join(sorted(unknown))}")
    enter_venv("deploy", HERE / "requirements.txt", NOT_CHECKED)
    sys.path.insert(0, str(HERE))
    sys.dont_write_bytecode = True
    import runner

    return runner.run(options.suites or SUITES, options.update, options.only, options.skip)


if __name__ == "__main__":
    sys.exit(main())
