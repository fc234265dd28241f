#!/usr/bin/env python3
"""Runs the Helm chart on a real Kubernetes, under clients that count numbered events.

It needs root, cgroups v1, Debian and micromamba, and changes no setting of the machine. Packages
are installed once, under ~/.cache/quipu/kubernetes. The image has the binary in QUIPU_BIN, or in
~/.cache/quipu/target/debug by default.
"""

import argparse
import fcntl
import os
import re
import signal
import subprocess
import sys
import textwrap
import time
import traceback
from contextlib import suppress
from importlib import import_module
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))
sys.dont_write_bytecode = True

from runner import BINARY, Failed  # also puts tests/kafka on the path

import install
from suite_outcome import CannotRun, Outcome

CLUSTER = HERE / "cluster.sh"
HOME = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "quipu/kubernetes"
#: Exists while a cluster that `--up` started is running.
KEPT = HOME / "state/kept"
#: The module of each scenario. Read as text, so that `--help` installs nothing.
SCENARIOS = {name: it.stem for it in sorted(HERE.glob("*.py")) for name in re.findall(r"^def scenario_(\w+)", it.read_text(), re.MULTILINE)}
#: Every scenario runs with Helm 4. These also run with Helm 3, because they cover install, upgrade and rollback.
WITH_HELM_3 = ("install", "setting", "rollback")
PARTS = (1, 2, 3, 4)
PART_3 = ("canary", "eviction", "update_in_trouble", "forced_stop", "grow_volumes", "back_up", "journal_volume", "journal_procedures")
assert {*WITH_HELM_3, *PART_3} <= set(SCENARIOS), "a listed scenario does not exist"


def part_of(name: str, helm_version: int) -> int:
    """The part of the long set. The last takes all other scenarios, so that a new one cannot be forgotten."""
    if helm_version == 3 or SCENARIOS[name] == "nodes":
        return 2
    if SCENARIOS[name] == "lifecycle":
        return 1
    return 3 if name in PART_3 else 4


def chosen(options: argparse.Namespace, helm_version: int) -> list[str]:
    """The scenarios to run with this version of Helm."""
    names = options.scenarios or ([] if options.up else list(SCENARIOS))
    if options.helm:
        return names if options.helm == helm_version else []
    if helm_version == 3:
        names = [it for it in names if it in WITH_HELM_3]
    if options.part:
        names = [it for it in names if part_of(it, helm_version) == options.part]
    return names


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask kubernetes", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="scenario", help=f"all by default: {', '.join(SCENARIOS)}")
    parser.add_argument("--helm", type=int, choices=(3, 4), help="use only this version of Helm")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--part", type=int, choices=PARTS, help="run this part of the long set")
    mode.add_argument("--up", action="store_true", help="run only the named scenarios, and keep the cluster for manual use and later runs")
    mode.add_argument("--down", action="store_true", help="stop that cluster and delete its data")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenario {', '.join(sorted(unknown))}; choose from {', '.join(SCENARIOS)}")
    if options.down and options.scenarios:
        parser.error("--down takes no scenario")
    if options.part and (options.scenarios or options.helm):
        parser.error("--part takes no scenario and no version of Helm")
    return options


def run_scenario(kube, name: str) -> tuple[bool, str]:
    """Whether the scenario passed, and its row of the table."""
    scenario = getattr(import_module(SCENARIOS[name]), f"scenario_{name}")
    print(f"{name} (Helm {kube.helm_version}): {scenario.__doc__}")
    kube.pauses, begun, has_passed = {}, time.monotonic(), True
    try:
        scenario(kube)
    except Exception as error:
        has_passed = kube.is_shared = False
        print("FAIL" + textwrap.indent(str(error) if isinstance(error, Failed) else traceback.format_exc(), "    "))
        kube.save_logs(HOME / f"failures/{name}-helm{kube.helm_version}")
    pauses = "".join(f"{kube.pauses[it]:12.1f} s" if it in kube.pauses else f"{'-':>14}" for it in ("native", "kafka"))
    return has_passed, f"{name:28}{kube.helm_version:4}  {'ok' if has_passed else 'FAIL':6}{time.monotonic() - begun:8.0f} s{pauses}"


def inside(options: argparse.Namespace) -> int:
    """Runs in the namespaces of the Kubernetes node, where services and pods are reachable."""
    import machine
    from release import Release

    machine.import_images()
    machine.provide_volumes()
    results = []
    for version in (3, 4):
        kube = Release(version)
        results += [run_scenario(kube, it) for it in chosen(options, version)]
    if results:
        print(f"\n{'scenario':28}Helm  result  duration  native pause   Kafka pause", *(row for _, row in results), sep="\n")
        print("A pause is the longest time from sending an event until it was read (native) or acknowledged (Kafka).")
    elif not options.up:
        sys.exit("the selection matches no scenario")
    return 0 if all(has_passed for has_passed, _ in results) else 1


def call(*words: object) -> int:
    """Runs cluster.sh. An interrupt kills it together with its children."""
    with subprocess.Popen([CLUSTER, *words], stdin=subprocess.DEVNULL, start_new_session=True) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise


def with_cluster(python: list, is_kept: bool) -> int:
    """Starts Kubernetes unless it was kept, and runs this program again inside."""
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    for number in signals:
        signal.signal(number, signal.default_int_handler)
    try:
        is_up = KEPT.exists() and call("is-up") == 0
        if not is_up and call("install") != 0:
            raise CannotRun("the packages of Kubernetes cannot be installed")
        if not is_up and call("up") != 0:
            return 1
        if is_kept:
            KEPT.touch()
        return call("run", *python, "-u", __file__, "--inside", *sys.argv[1:])
    except KeyboardInterrupt:
        return 130
    finally:
        for number in signals:
            signal.signal(number, signal.SIG_IGN)
        if KEPT.exists():
            print(f"\nKubernetes runs until `cargo xtask kubernetes --down`. For a shell with kubectl, helm3 and helm4:\n    {CLUSTER} run bash")
        else:
            call("down")


def outside(options: argparse.Namespace) -> int:
    """Checks this machine, and waits until no other run uses Kubernetes."""
    if missing := install.require("bash", CLUSTER, "probe").splitlines():
        raise CannotRun(f"it needs {', '.join(missing)}")
    if not options.down and not BINARY.is_file():
        sys.exit(f"{BINARY} does not exist: run `cargo xtask kubernetes`, or set QUIPU_BIN")
    python = install.python(HERE / "requirements.txt")
    HOME.mkdir(parents=True, exist_ok=True)
    with open(HOME / "lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print("waiting for another run that uses Kubernetes", flush=True)
            fcntl.flock(lock, fcntl.LOCK_EX)
        return call("down") if options.down else with_cluster(python, options.up)


def main() -> int:
    options = parse()
    if options.inside:
        return inside(options)
    outcome = Outcome("the Kubernetes suite")
    with outcome.attempt(f"part {options.part}" if options.part else ""):
        outcome.record("Kubernetes", outside(options) == 0)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
