"""Ten thousand admissions, with workers in Rust and in Python."""

import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import duckdb
import pytest
from conftest import Site
from node import ROOT, until
from quipu import Bus, QuipuError

FLOW = "patient-admission"
# These are all open before the first worker starts.
EARLY = range(10_000)
# These start while all nodes are killed.
LATE = range(EARLY.stop, EARLY.stop + 500)
DONE = {"check_beds", "create_admission", "assign_bed", "notify_ward_staff"}
UNDONE = {"check_beds", "create_admission", "unassign_bed", "cancel_admission", "release_bed_hold"}
# It shares one action with the workers in Rust, and prints its calls as they do.
PYTHON_WORKER = f"""import quipu
bus = quipu.Bus("ward")
@bus.flow("{FLOW}").action
async def create_admission(admission, task):
    print(f"{{admission['patient_id']}} create_admission {{task.effect_key}}")
bus.run(concurrency=32)"""

admissions = Bus("clerk").flow(FLOW)


@pytest.fixture
def site():
    """A cluster of its own, because other steps use the same flow."""
    with Site("journal.file-bytes=4MiB") as site:
        yield site


class Workers:
    def __init__(self, cluster):
        self.cluster = cluster
        self.earlier_calls = []
        self.start()

    def start(self):
        self.running = [self.cluster.rust("admission_worker") for _ in range(2)]
        self.running.append(self.cluster.python("-c", PYTHON_WORKER))

    def kill(self):
        for worker in self.running:
            worker.assert_running()
            worker.kill()
            self.earlier_calls += worker.read("out").split("\n")[:-1]

    def calls(self):
        """The calls so far, as a target sees them that drops repeated keys."""
        return set(self.earlier_calls).union(*(it.lines() for it in self.running))

    def wait_for_calls(self, wanted):
        """Waits for as long as the workers make progress."""
        while (count := len(self.calls())) < wanted:
            until("further calls", lambda: time.sleep(1) or len(self.calls()) > count)


def is_rejected(number):
    return number % 10 == 0


def admit(number):
    """Starts an instance. An outage may last longer than the package retries."""

    def start():
        try:
            return admissions.start(admission, key=number, tenant="north")
        except QuipuError as error:
            if not error.is_transient:
                raise

    admission = {"patient_id": f"P-{number}", "ward_id": "closed" if is_rejected(number) else "east"}
    return until("a start", start)


def kill_all(cluster):
    for node in cluster.members:
        cluster.kill(node)


def start_all(cluster):
    for node in cluster.members:
        cluster.start_node(node)
    cluster.wait_healthy()


def check_instances(cluster, instances, calls):
    def listed(state):
        return {it["key"] for it in cluster.query("flow", "list", FLOW, f"--state={state}", "--count=20000")}

    rejected = {it for number, it in enumerate(instances) if is_rejected(number)}
    assert len(set(instances)) == LATE.stop
    assert listed("compensated") == rejected
    assert listed("completed") == set(instances) - rejected

    effects = defaultdict(list)
    for patient, action, _ in map(str.split, calls):
        effects[patient].append(action)
    for number in range(LATE.stop):
        actions = effects[f"P-{number}"]
        if is_rejected(number):
            # A compensation can have a second key, after a late result.
            assert set(actions) == UNDONE, number
        else:
            assert sorted(actions) == sorted(DONE), number


def check_lake(cluster, lake):
    positions = sorted((it["partition"], it["offset"]) for it in cluster.events(f"flow.{FLOW}.events"))
    cluster.wait_committed("sink.lake", len(positions), lake)
    files = duckdb.sql(f"""SELECT "partition", "offset" FROM read_json('{cluster.home}/lake/*/*/*.zst')""")
    assert sorted(files.fetchall()) == positions


def test_ten_thousand_instances_end_while_all_nodes_and_workers_are_killed_and_a_data_lake_is_added(cluster):
    cluster.quipu("flow", "apply", ROOT / "examples/healthcare/admission.yaml")
    with ThreadPoolExecutor(32) as pool:
        instances = list(pool.map(admit, EARLY))
        workers = Workers(cluster)
        workers.wait_for_calls(len(EARLY) // 4)

        late = pool.map(admit, LATE)
        instances.append(next(late))
        kill_all(cluster)
        workers.kill()
        start_all(cluster)
        workers.start()
        instances += late

    # This time the workers hold their results through the outage.
    workers.wait_for_calls(2 * len(instances))
    kill_all(cluster)
    start_all(cluster)

    workers.wait_for_calls(3 * len(instances))
    lake = cluster.sink("lake", f"flow.{FLOW}.events", {"file": {"to": "lake", "roll-time": "5s"}})
    cluster.kill(1)

    workers.wait_for_calls(4 * len(instances))
    until("the last instance", lambda: not admissions.where(unfinished=True).count())

    assert all(worker.lines() for worker in workers.running)
    check_instances(cluster, instances, workers.calls())
    check_lake(cluster, lake)
