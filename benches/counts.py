#!/usr/bin/env python3
"""Counts the instructions, system calls and bytes of three nodes for each of a few fixed operations.

    cargo xtask counts [--check | --update] [--only LOAD…] [--profiles DIR]

To compare two binaries:

    python3 benches/counts.py --quipu OLD --file old.tsv --update
    python3 benches/counts.py --quipu NEW --file old.tsv

The nodes run under callgrind. Each figure is the sum of all nodes for one operation, after what idle
nodes use in the same time is subtracted. "Counts" in docs/benchmarks.md describes the method.
"""

import argparse
import csv
import math
import os
import re
import shutil
import sys
import time
from collections import Counter
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Iterable, Iterator, NamedTuple

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/kafka"))
import install
import node
from clients import DEBIAN_PYTHON
from cluster import NODES, Cluster
from count_loads import LOADS, Load, create_topics, store_fetched_batch
from node import ROOT
from suite_outcome import Outcome

TOLERANCE = 0.05
# The nodes have timers of this period in seconds, so each measurement lasts a multiple of it.
TIMER_PERIOD = 5
# A shard's first checkpoint begins at most 5 s after its start, whatever the interval of the later ones.
# The other 3 s are for it to finish.
FIRST_CHECKPOINT_SECONDS = 8
IDLE = "idle-minute"
# Half of the idle minute is measured.
IDLE_SECONDS = 30
# How long the nodes of the loads are measured without a client.
BACKGROUND_SECONDS = 20
# Before a measurement, they open the connections, and make callgrind translate the code.
WARMUP_OPERATIONS = 3

SETTINGS = [
    "cluster.form-after=0s",
    "cluster.rebalance-after=0s",
    # With more workers, the search for tasks to steal depends on timing.
    "node.worker-threads=1",
    # A checkpoint would be charged to whichever load is running.
    "storage.checkpoint-interval=1d",
    # A node stalls while callgrind translates code or writes a profile.
    "raft.election-min=8s",
    "raft.election-max=12s",
]
# Most idle work is per heartbeat and per shard. The less is subtracted from a load, the more exact is the rest.
QUIET_SETTINGS = ["raft.heartbeat=2500ms", "cluster.shards-per-node=1"]
# Callgrind counts each byte of `rep movsb` and `rep stosb` as an instruction, so glibc must not use them.
TUNABLES = ":".join(f"glibc.cpu.x86_rep_{it}_threshold={1 << 30}" for it in ("movsb", "stosb"))

# The figures of the file. A load that stores nothing has only the first three.
READ_FIGURES = ("instructions", "system calls", "bytes sent")
WRITE_FIGURES = (*READ_FIGURES, "bytes written", "flushes")
# Shown, but never checked, because their number depends on how the threads interleave.
WAITS = "waits and wake-ups"

# The figure to which the result of a system call is added.
BYTES_OF_CALL = dict.fromkeys(("sendto", "sendmsg", "writev"), "bytes sent")
BYTES_OF_CALL |= dict.fromkeys(("write", "pwrite64", "pwritev", "pwritev2"), "bytes written")
FLUSH_CALLS = {"fsync", "fdatasync"}
WAIT_CALLS = {"futex", "epoll_wait", "epoll_pwait", "sched_yield", "nanosleep", "clock_nanosleep", "eventfd_write"}
# Only valgrind turns clock reads into system calls. The allocator returns and maps memory by a timer.
IGNORED_CALLS = {"clock_gettime", "gettimeofday", "time", "getcpu", "madvise", "mmap", "munmap"}

# The thread, and the call. A blocking call has a second line, with its result and without its name.
TRACE_LINE = re.compile(r"SYSCALL\[\d+,(\d+)\]\(\d+\) (?:sys_)?(\w+)?")
TRACE_RESULT = re.compile(r"Success\((0x[0-9a-f]+)\)")
EVENTFD_WRITE = re.compile(r"sys_write \( \d+, \w+, 8 \)")

# A value for each pair of a load and a figure.
Counts = dict[tuple[str, str], float]


class Sample(NamedTuple):
    """What all nodes did in one measurement."""

    totals: Counter
    seconds: float
    operations: float
    # How much of the totals idle nodes would have used too.
    background: Counter = Counter()

    def per_operation(self, figure: str) -> float:
        return (self.totals[figure] - self.background[figure]) / self.operations


def read_trace(lines: Iterable[str]) -> tuple[Counter, Counter]:
    """The figures of an output of `valgrind --trace-syscalls`, and the number of calls by name."""
    totals, calls, latest_call = Counter(), Counter(), {}
    for line in lines:
        if not (start := TRACE_LINE.match(line)):
            continue
        thread, name = start.groups()
        if name:
            latest_call[thread] = "eventfd_write" if EVENTFD_WRITE.search(line) else name
            calls[latest_call[thread]] += 1
        figure = BYTES_OF_CALL.get(latest_call.get(thread))
        if figure and (result := TRACE_RESULT.search(line)):
            totals[figure] += int(result[1], 16)

    totals["system calls"] = sum(calls[it] for it in calls.keys() - WAIT_CALLS - IGNORED_CALLS)
    totals["flushes"] = sum(calls[it] for it in FLUSH_CALLS)
    totals[WAITS] = sum(calls[it] for it in WAIT_CALLS)
    return totals, calls


class CountedCluster(Cluster):
    """Nodes under callgrind. They start without instrumentation, which is faster."""

    def __init__(self, settings: list[str], profiles: Path | None):
        super().__init__()
        self.settings = [*SETTINGS, *settings]
        self.profiles = profiles

    def reserve_listeners(self) -> dict[str, str]:
        return super().reserve_listeners() | {"http": self.reserve_address()}

    def launcher_of(self, node: int) -> list[str]:
        options = ["--tool=callgrind", "--instr-atstart=no", "--fair-sched=yes", "--trace-syscalls=yes"]
        options += [f"--callgrind-out-file={self.home}/profile-{node}", f"--log-file={self.trace_of(node)}"]
        return ["env", f"GLIBC_TUNABLES={TUNABLES}", "valgrind", *options, f"--vgdb-prefix={self.home}/vgdb"]

    def trace_of(self, node: int) -> Path:
        return self.home / f"trace-{node}"

    def output(self) -> str:
        """Includes the messages of valgrind, which are in the traces."""
        traces = [it.read_text(errors="replace") for it in sorted(self.home.glob("trace-*"))]
        messages = [re.findall(r"^(?:==|--\d|valgrind|vex).*", it, re.MULTILINE)[-20:] for it in traces]
        return "\n".join([super().output(), *map("\n".join, messages)])

    def callgrind(self, *command: str) -> None:
        """Sends a monitor command to all nodes concurrently."""
        vgdb = ["vgdb", f"--vgdb-prefix={self.home}/vgdb"]
        for program in [self.start([*vgdb, f"--pid={it.child.pid}", *command]) for it in self.nodes.values()]:
            program.finish()
            self.programs.remove(program)

    def terms(self) -> list[int]:
        return [it["term"] for it in self.shards()]

    def sample(self, name: str, work) -> Sample:
        """Counts while `work` runs, and until the next multiple of the timers' period. `work` returns its operations."""
        starts, begun = {it: self.trace_of(it).stat().st_size for it in NODES}, time.monotonic()
        self.callgrind("zero")
        operations = work()
        seconds = math.ceil((time.monotonic() - begun) / TIMER_PERIOD) * TIMER_PERIOD
        sleep_until(begun + seconds)
        ends = {it: self.trace_of(it).stat().st_size for it in NODES}
        self.callgrind("dump")

        totals = sum((self.collect(name, it, starts[it], ends[it]) for it in NODES), Counter())
        return Sample(totals, seconds, operations)

    def collect(self, name: str, node: int, start: int, end: int) -> Counter:
        """The figures of a node's new profile, and of a range of its trace."""
        with self.trace_of(node).open("rb") as trace:
            trace.seek(start)
            totals, calls = read_trace(trace.read(end - start).decode(errors="replace").splitlines())
        (profile,) = self.home.glob(f"profile-{node}.*")
        totals["instructions"] = int(re.search(rb"^totals: (\d+)", profile.read_bytes(), re.MULTILINE)[1])

        if self.profiles:
            shutil.copy(profile, self.profiles / f"{name}.{node}.callgrind")
            lines = (f"{call}\t{count}\n" for call, count in calls.most_common())
            (self.profiles / f"{name}.{node}.calls").write_text("".join(lines))
        profile.unlink()
        return totals


def sleep_until(deadline: float) -> None:
    time.sleep(max(0, deadline - time.monotonic()))


def send(requests, load: Load, operations: int) -> int:
    """One request is in flight, so that requests are never batched."""
    for _ in range(operations * load.requests):
        next(requests)
        time.sleep(load.pause)
    return operations


def sample_load(cluster: CountedCluster, name: str) -> Sample:
    load = LOADS[name]
    with closing(load.client(cluster)) as requests:
        send(requests, load, WARMUP_OPERATIONS)
        time.sleep(1)
        sample = cluster.sample(name, lambda: send(requests, load, load.operations))
    print(f"{name}: {sample.operations} operations in {sample.seconds} s", flush=True)
    return sample


def sample_idle(cluster: CountedCluster, name: str, seconds: int) -> Sample:
    """One operation is a minute."""

    def wait() -> float:
        # `sample` completes the last period.
        time.sleep(seconds - TIMER_PERIOD)
        return 0

    sample = cluster.sample(name, wait)
    return sample._replace(operations=sample.seconds / 60)


@contextmanager
def instrumented_cluster(settings: list[str], profiles: Path | None) -> Iterator[CountedCluster]:
    with CountedCluster(settings, profiles) as cluster:
        try:
            cluster.wait_for_preferred_leaders()
            create_topics(cluster)
            time.sleep(FIRST_CHECKPOINT_SECONDS)
            store_fetched_batch(cluster)
            # The nodes then have the same topics, producers and queues during every measurement.
            for load in LOADS.values():
                with closing(load.client(cluster)) as requests:
                    send(requests, load, 1)
            terms = cluster.terms()
            cluster.callgrind("instrumentation", "on")
            # Callgrind translates the code of the timers in this time.
            time.sleep(TIMER_PERIOD)

            yield cluster
            assert cluster.terms() == terms, "an election has spoiled the counts; repeat the run on an idle machine"
        except Exception:
            print(cluster.output())
            raise


def with_background(sample: Sample, idle: Sample) -> Sample:
    background = {figure: total * sample.seconds / idle.seconds for figure, total in idle.totals.items()}
    return sample._replace(background=Counter(background))


def sample_loads(names: list[str], profiles: Path | None) -> dict[str, Sample]:
    with instrumented_cluster(QUIET_SETTINGS, profiles) as cluster:
        samples = {name: sample_load(cluster, name) for name in names}
        # The work that follows a load must end first.
        time.sleep(TIMER_PERIOD)
        idle = sample_idle(cluster, "background", BACKGROUND_SECONDS)
    return {name: with_background(sample, idle) for name, sample in samples.items()}


def sample_all(names: list[str], profiles: Path | None) -> dict[str, Sample]:
    loads = [it for it in names if it != IDLE]
    samples = sample_loads(loads, profiles) if loads else {}
    if IDLE in names:
        # These nodes have the default heartbeats and shards.
        with instrumented_cluster([], profiles) as cluster:
            samples[IDLE] = sample_idle(cluster, IDLE, IDLE_SECONDS)
    return samples


def counts_of(samples: dict[str, Sample]) -> Counts:
    counts = {}
    for name, sample in samples.items():
        for figure in WRITE_FIGURES if name != IDLE and LOADS[name].stores else READ_FIGURES:
            counts[name, figure] = sample.per_operation(figure)
    return counts


def print_table(samples: dict[str, Sample], counts: Counts, recorded: Counts) -> None:
    """The column `idle` is the share of the total that was subtracted. A large share makes a figure less exact."""
    print(f"{'load':<14}{'figure':<20}{'count':>18}{'idle':>7}{'change':>9}")
    for name, sample in samples.items():
        for figure in [*(it for it in WRITE_FIGURES if (name, it) in counts), WAITS]:
            value = sample.per_operation(figure)
            share = sample.background[figure] / max(1, sample.totals[figure])
            change = f"{value / recorded[name, figure] - 1:+.1%}" if recorded.get((name, figure)) else ""
            print(f"{name:<14}{figure:<20}{value:>18,.2f}{share:>7.0%}{change:>9}")


def read_counts(file: Path) -> Counts:
    if not file.exists():
        return {}
    rows = csv.DictReader(file.read_text().splitlines(), delimiter="\t")
    return {(it["load"], it["figure"]): float(it["count"]) for it in rows}


def write_counts(file: Path, counts: Counts) -> None:
    rows = (f"{name}\t{figure}\t{value:.2f}\n" for (name, figure), value in counts.items())
    file.write_text("load\tfigure\tcount\n" + "".join(rows))


def check(outcome: Outcome, counts: Counts, recorded: Counts) -> None:
    for key, value in counts.items():
        title = f"{': '.join(key)}: {value:,.2f}"
        if key not in recorded:
            outcome.record(f"{title}, but no count is recorded; run with --update", False)
            continue
        advice = "; keep the gain with --update" if value < recorded[key] * (1 - TOLERANCE) else ""
        outcome.record(f"{title}, recorded {recorded[key]:,.2f}{advice}", value < recorded[key] * (1 + TOLERANCE))


def measure(args, outcome: Outcome) -> None:
    install.require("valgrind", "--version")
    install.require(DEBIAN_PYTHON, "-c", "import confluent_kafka, grpc")
    # Debian installs the two clients only for its own Python.
    if sys.executable != DEBIAN_PYTHON:
        os.execv(DEBIAN_PYTHON, [DEBIAN_PYTHON, *sys.argv])
    if args.profiles:
        args.profiles.mkdir(parents=True, exist_ok=True)

    node.QUIPU = args.quipu.absolute()
    with outcome.test("the measurement"):
        samples = sample_all(args.only, args.profiles)
        counts, recorded = counts_of(samples), read_counts(args.file)
        print_table(samples, counts, recorded)
        # A counter that is broken must not look like a gain.
        missing = [key for key, value in counts.items() if value <= 0]
        assert not missing, f"nothing was counted for {missing}"
        if args.check:
            check(outcome, counts, recorded)
        if args.update:
            write_counts(args.file, recorded | counts)


def main() -> int:
    release = os.environ.get("QUIPU_BIN", Path.home() / ".cache/quipu/target/release/quipu")
    names = [*LOADS, IDLE]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quipu", type=Path, default=release, help="the binary of the nodes")
    parser.add_argument("--file", type=Path, default=ROOT / "benches/counts.tsv", help="the recorded counts")
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="LOAD", help=", ".join(names))
    parser.add_argument("--profiles", type=Path, metavar="DIR", help="keep each node's profile and calls of each load")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--check", action="store_true", help="fail if a count is 5 %% above the recorded one")
    action.add_argument("--update", action="store_true", help="record the counts")
    args = parser.parse_args()

    outcome = Outcome("the counts")
    with outcome.attempt():
        measure(args, outcome)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
