#!/usr/bin/env python3
"""Checks alerts, dashboards and runbooks against each other, against the code, and against a live
cluster of three nodes under load.

    deploy/prometheus/tests/run.py                     everything, in about five minutes
    deploy/prometheus/tests/run.py --offline           what needs no cluster
    deploy/prometheus/tests/run.py --drill             and break things: alerts fire, and clear
    deploy/prometheus/tests/run.py --faults archive    only the drill's faults with this word in their names
    deploy/prometheus/tests/run.py --healthy 60        only an hour without failures: no alert fires

Installs what it needs: pinned Python packages in ~/.cache/quipu, and as root Debian's prometheus,
prometheus-alertmanager and postgresql. Starts nothing that outlives it, and listens on loopback alone.
The nodes are started from QUIPU_BIN, or else from the debug build.
"""

import argparse
import shutil
import sys
from pathlib import Path

sys.dont_write_bytecode = True

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
sys.path += [str(ROOT / "tests/kafka"), str(ROOT / "deploy/tests")]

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
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--offline", action="store_true", help="only what needs no cluster")
    mode.add_argument("--drill", action="store_true", help="break things and wait for alerts: 10 minutes more")
    mode.add_argument("--faults", default="", metavar="WORD", help="only the drill's faults whose names contain it")
    mode.add_argument("--healthy", type=int, metavar="MINUTES", help="only check that no alert fires for this long")
    given = parser.parse_args()
    if given.healthy is not None and given.healthy < 1:
        parser.error("--healthy must be at least 1")
    return given


def check_cluster(given, report):
    import drill
    import healthy
    import live
    from lab import Lab

    install.require("prometheus", "--version")
    with Lab(is_healthy=bool(given.healthy)) as lab:
        if given.healthy:
            healthy.check(lab, report, given.healthy)
        elif not given.faults:
            live.check(lab, report)
        if given.drill or given.faults:
            with report.attempt("the drill"):
                install.require("prometheus-alertmanager", "--version")
                drill.check(lab, report, given.faults)
        if report.failed:
            lab.print_logs()


def main():
    given = arguments()
    report = Report("the alert suite")
    with report.attempt():
        install.activate(ROOT / "deploy/tests/requirements.txt")
        install_packages()
        import offline
        import vanishing

        if not (given.healthy or given.faults):
            offline.check(report)
            vanishing.check(report)
        if not given.offline:
            with report.attempt("the checks on a cluster"):
                check_cluster(given, report)
    return report.close()


if __name__ == "__main__":
    sys.exit(main())
