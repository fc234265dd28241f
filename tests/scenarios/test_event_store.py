"""Aggregates: appends, snapshots, replays and projections."""

import tarfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import ClassVar

import postgresql
import quipu
from cluster import Cluster
from node import ROOT, until
from quipu import Bus, Conflict, Message

bus = Bus("scenarios")


@quipu.event()
@dataclass
class Charged:
    cents: int


@dataclass
class Account:
    snapshot_version: ClassVar[int] = 1
    applied: ClassVar[int] = 0
    total: int = 0

    def apply(self, event: Charged):
        self.total += event.cents
        Account.applied += 1


def charge(store, stream, amounts, kind="Charged", expected="any", **options):
    events = [Message({"cents": it}, type=kind, **options) for it in amounts]
    return store.append(stream, events, expected=expected).ids


def test_an_id_is_stored_once_and_the_event_has_all_its_fields(cluster):
    began = datetime.now(UTC).replace(microsecond=0)
    for _ in range(2):
        charge(bus.store("charges"), "A-1", [120], tenant="north", id="e-1", headers={"aggregate": "Account", "ward": "3"})
    (event,) = cluster.documents("stream", "read", "charges", "A-1")
    assert [event[it] for it in ("key", "revision", "value")] == ["A-1", 1, {"cents": 120}]
    assert [event["envelope"][it] for it in ("id", "tenant", "type")] == ["e-1", "north", "Charged"]
    assert dict(event["headers"]).items() >= {"aggregate": "Account", "ward": "3"}.items()
    assert began <= datetime.fromisoformat(event["timestamp"]) <= datetime.now(UTC)


def test_of_two_racing_writers_one_gets_each_version_while_a_node_is_killed(cluster):
    def write(writer, version):
        try:
            charge(store, "A-1", [writer], expected=version - 1)
        except Conflict as conflict:
            return conflict.actual

    store, winners = bus.store("races"), []
    with ThreadPoolExecutor() as pool:
        for version in range(1, 41):
            leader = version == 20 and cluster.leader_of("races", store.events("A-1")[0][1].partition)
            results = pool.map(write, (0, 1), (version, version))
            if leader:
                cluster.kill(leader)
            conflicts = list(results)
            assert conflicts in ([None, version], [version, None])
            winners.append((version, conflicts.index(None)))
    assert [(meta.revision, it["cents"]) for it, meta in store.events("A-1")] == winners


def test_a_load_reads_only_what_follows_a_valid_snapshot(cluster):
    def applied_by_load():
        Account.applied = 0
        assert store.load("A-1", Account) == (Account(sum(range(250))), 250)
        return Account.applied

    def wait_snapshot(revision):
        until("the snapshot", lambda: (it := store.snapshot("A-1")) and it.revision == revision)

    store = bus.store("accounts")
    for end in range(50, 251, 50):
        charge(store, "A-1", range(end - 50, end))
        store.load("A-1", Account)
        if end % 100 == 0:
            wait_snapshot(end)
    snapshots = [it["value"] for it in cluster.events("accounts.snapshots")]
    assert [it["revision"] for it in snapshots] == [100, 200]
    assert applied_by_load() == 50

    bus.publish(snapshots[-1] | {"tag": "Account.2", "state": {"total": 1}}, topic="accounts.snapshots", key="A-1")
    assert applied_by_load() == 50
    for damage in ({"state": "garbage"}, {"revision": 300}):
        bus.publish(snapshots[-1] | damage, topic="accounts.snapshots", key="A-1")
        assert applied_by_load() == 250
        wait_snapshot(250)


def test_a_replay_selects_by_tenant_date_and_type_in_the_order_of_each_partition(cluster):
    def charge_all(amounts):
        return {
            (stream, tenant, kind): charge(store, f"{tenant}-{stream}", amounts, kind, tenant=tenant)
            for stream in "abcd"
            for tenant in ("north", "south")
            for kind in ("Charged", "Refunded")
        }

    store = bus.store("ledger")
    charge_all([1])
    since = datetime.now(UTC)
    ids = charge_all([2, 3])
    seen = [it for page in store.read(Charged, start=since) for it in page.metas if it.tenant == "north"]
    replayed = [it.id for it in sorted(seen, key=lambda it: it.key)]
    assert replayed == [it for stream in "abcd" for it in ids[stream, "north", "Charged"]]
    positions = [(it.partition, it.offset) for it in sorted(seen, key=lambda it: it.partition)]
    assert positions == sorted(positions) and len(dict(positions)) > 1


def test_two_projections_apply_each_event_once_and_a_rebuilt_table_is_equal(cluster):
    def wait_table(*rows):
        def table():
            exists = sql("COPY (SELECT FROM pg_tables WHERE tablename = 'patient_offsets') TO STDOUT")
            return exists and sql(
                "COPY (SELECT id, email, updates FROM patients WHERE id ~ 'R-' ORDER BY 1) TO STDOUT CSV"
            )

        until(f"the rows {rows}", lambda: table() == list(rows))

    port, store = cluster.reserve_address().split(":")[1], bus.store("patients")
    with postgresql.database(cluster, postgresql.programs(), port) as sql:
        projections = [cluster.rust("projection", postgresql.url(port)) for _ in range(2)]
        for patient in ("R-1", "R-2", "R-3"):
            cluster.rust("event_store", "east", patient, "first").finish()
        wait_table("R-1,first,1", "R-2,first,1", "R-3,first,1")
        for number in range(100):
            for patient in ("R-1", "R-2"):
                update = Message({"email": f"e{number}"}, type="PatientUpdated", tenant="west")
                store.append(patient, [update], expected="any")
            if number % 10 == 0:
                projections[0].assert_running()
                projections.pop(0).kill()
                projections.append(cluster.rust("projection", postgresql.url(port)))
            if number == 55:
                cluster.kill(1)
        cluster.quipu("stream", "delete", "patients", "R-3", "--yes")
        lines = cluster.rust("event_store", "east", "R-2", "last").finish()
        assert lines[:2] == ["R-2 already exists, at revision 102", "John Doe <last> at revision 103"]
        assert sorted(lines[2:]) == ["Replaying: PatientCreated"] * 3 + ["Replaying: PatientUpdated"] * 4
        wait_table("R-1,e99,101", "R-2,last,102")

        for projection in projections:
            projection.kill()
        sql("DROP TABLE patients, patient_offsets")
        cluster.rust("projection", postgresql.url(port))
        wait_table("R-1,e99,101", "R-2,last,102")


class GoldenNode(Cluster):
    """A node on the golden data directory, which was written without TLS. It cannot join another cluster."""

    members = (1,)

    def start_nodes(self):
        with tarfile.open(ROOT / "tests/golden/level-1.tar.gz") as archive:
            archive.extractall(self.home)
        (self.home / "data").rename(self.home / "node-1")
        super().start_nodes()

    def wait_healthy(self):
        self.environment["QUIPU_SERVERS"] = f"quipus://{self.listeners[1]['client']}"
        super().wait_healthy()


def test_the_golden_data_directory_opens_with_tls_and_logins_and_gets_a_store():
    with GoldenNode(secure=True) as node:
        node.quipu("topic", "create", "appeals", "--config=streams=on")
        node.quipu("stream", "append", "appeals", "17", "filed", "--expect=no-stream")
        assert [it["value"] for it in node.events("appeals")] == ["filed"]
        assert [it["value"] for it in node.events("fees")] == [str(it) for it in range(100)]
