#!/usr/bin/env python3
"""Checks everything in deploy/ without Kubernetes, a container engine or a network.

    python3 deploy/tests/run.py [suite …] [--update] [--only TEXT] [--skip TEXT]

Suites: helm, compose, image, systemd, package; all of them by default.

The checks compare with the sources in this checkout and with the `quipu` binary in QUIPU_BIN, or in
~/.cache/quipu/target/debug by default. Python packages are installed once, under
~/.cache/quipu, and cert-manager's CRDs once, as a Go module.
"""

import argparse
import sys
from pathlib import Path

sys.dont_write_bytecode = True

import runner  # also puts tests/kafka on the path

import install
import node  # turns SIGTERM into an exception, so that the checks stop their programs
from suite_outcome import Outcome

HERE = Path(__file__).resolve().parent
SUITES = [path.name.removesuffix("_suite.py") for path in sorted(HERE.glob("*_suite.py"))]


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
    suites = options.suites or SUITES
    outcome = Outcome("the deploy suite")
    with outcome.attempt(", ".join(options.suites)):
        install.activate(HERE / "requirements.txt")
        runner.run(outcome, suites, options.update, options.only, options.skip)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
