#!/usr/bin/env python3
"""Tests the console in Chromium, and /v1 with schemathesis and JavaScript, on three secure nodes.

The nodes are started from QUIPU_BIN or ~/.cache/quipu/target/debug/quipu, and the Rust examples from
the folder `examples` next to it. `chromium` must be on the PATH. The other tools are installed into
~/.cache/quipu/console, and the pictures of all pages are written to its folder `pictures`.
"""

import argparse
import random
import signal
import sys
import time
import traceback
from pathlib import Path

from scene import Scene, WebCluster  # also puts tests/kafka on the path

import install
from node import ROOT
from suite_outcome import Outcome, seed

HERE = Path(__file__).resolve().parent


def install_tools() -> str:
    """Makes the Python packages importable, and returns the source of axe-core."""
    install.CACHE = install.CACHE.with_name("console")
    install.require("chromium", "--version")
    install.activate(HERE / "requirements.txt")
    modules = install.node(HERE / "package.json")[1].removeprefix("NODE_PATH=")
    return Path(modules, "axe-core/axe.min.js").read_text(encoding="utf-8")


def run_test(outcome: Outcome, test, scene: WebCluster, tab) -> None:
    began = time.monotonic()
    tab.faults = []
    try:
        tab.view("light", 1280)
        test(scene, tab)
    except Exception:
        tab.faults += [traceback.format_exc(), f"at {tab.page.url}", scene.output()]
    for fault in tab.faults:
        print(fault)
    outcome.record(f"{test.__name__} ({time.monotonic() - began:.1f} s)", not tab.faults)


def run_all(outcome: Outcome, args: argparse.Namespace) -> None:
    axe = install_tools()
    import browser
    import checks
    import javascript

    scripts = [it for it in javascript.TESTS if args.only in it.__name__]
    if scripts and args.pictures is None:
        with javascript.Agency() as agency, browser.open_tab(agency.urls[1], axe) as tab:
            for test in scripts:
                run_test(outcome, test, agency, tab)
                agency.kill_programs()

    empty = [it for it in [checks.empty_pages_are_accessible] if args.only in it.__name__]
    populated = [it for it in checks.POPULATED if args.only in it.__name__]
    if not empty and not populated:
        return
    with Scene() as scene, browser.open_tab(scene.urls[1], axe) as tab:
        tab.log_in(scene.tokens["admin"])
        if args.pictures is not None:
            scene.populate()
            time.sleep(60 * args.pictures)
            tab.illustrate(ROOT / "docs/img")
            sys.exit("\n".join(tab.faults) or 0)
        for test in empty:
            run_test(outcome, test, scene, tab)
        scene.populate()
        for test in populated:
            run_test(outcome, test, scene, tab)
    print(f"the pictures are in {checks.PICTURES}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("serve", nargs="?", choices=["serve"], help="keep the cluster running, and test nothing")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only tests with TEXT in their name")
    about = "only write docs/img/console*.png, after the charts have filled for MINUTES (default: 16)"
    parser.add_argument("--pictures", nargs="?", type=float, const=16, metavar="MINUTES", help=about)
    args = parser.parse_args()
    random.seed(seed())
    if args.serve:
        with Scene() as scene:
            scene.populate()
            print(scene.describe(), flush=True)
            signal.signal(signal.SIGINT, lambda *_: sys.exit(0))
            signal.pause()
    outcome = Outcome("the console suite")
    with outcome.attempt():
        run_all(outcome, args)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
