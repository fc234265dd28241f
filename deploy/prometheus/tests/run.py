#!/usr/bin/env python3
"""Checks alerts, dashboards and runbooks against each other, against the code, and against a live
cluster of three nodes under load.

    deploy/prometheus/tests/run.py                     everything, in about two minutes
    deploy/prometheus/tests/run.py --offline           what needs no cluster
    deploy/prometheus/tests/run.py --drill             and break things: alerts fire, and clear

Installs what it needs: pinned Python packages in ~/.cache/quipu, and as root Debian's prometheus and
prometheus-alertmanager. Starts nothing that outlives it, and listens on loopback alone. The nodes
are started from QUIPU_BIN, or else from the debug build.
"""

import argparse
import shutil
import sys
from pathlib import Path

sys.dont_write_bytecode = True

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
sys.path.append(str(ROOT / "tests/kafka"))

import install
from report import Report
from suite_outcome import CannotRun

# The programs of each Debian package.
PACKAGES = {
    "prometheus": ["promtool", "prometheus"],
    "prometheus-alertmanager": ["amtool", "prometheus-alertmanager"],
}


def install_packages():
    """A failure is only printed. Each check that lacks its program reports that it did not run."""
    missing = [package for package, programs in PACKAGES.items() if not all(map(shutil.which, programs))]
    if not missing:
        return
    try:
        install.debian(*missing)
    except CannotRun as reason:
        print(reason, flush=True)


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--offline", action="store_true", help="only what needs no cluster")
    parser.add_argument("--drill", action="store_true", help="break things and wait for alerts: 14 minutes more")
    given = parser.parse_args()
    if given.offline and given.drill:
        parser.error("--drill needs a cluster: omit --offline")
    return given


def check_cluster(given, report):
    import live
    from lab import Lab

    install.require("prometheus", "--version")
    with Lab() as lab:
        live.check(lab, report)
        if given.drill:
            import drill

            with report.attempt("the drill"):
                install.require("prometheus-alertmanager", "--version")
                drill.check(lab, report)


def main():
    given = arguments()
    report = Report("the alert suite")
    with report.attempt():
        install.activate(HERE / "requirements.txt")
        install_packages()
        import offline

        offline.check(report)
        if not given.offline:
            with report.attempt("the checks on a cluster"):
                check_cluster(given, report)
    return report.close()


if __name__ == "__main__":
    sys.exit(main())
