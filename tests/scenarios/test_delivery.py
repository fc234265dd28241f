"""How events get in and out: curl, the outbox, large files, dead letters and sinks."""

import json
import threading

import duckdb
import postgresql
import pytest
from node import until
from quipu import Bus, Meta, QuipuError, Reject
from targets import OpenSearch, receiver

bus = Bus("scenarios")


def publish_numbers(cluster, topic, numbers):
    lines = "\n".join(json.dumps({"n": it}) for it in numbers)
    cluster.quipu("pub", topic, "--key-field=n", "--type=CaseFiled", stdin=lines)


def test_a_topic_is_created_on_first_use_with_the_settings_of_its_policy(cluster):
    settings = ("auto-create=true", "partitions=12", "replication=3", "min-insync=2")
    cluster.quipu("policy", "set", "healthtech.*", *(f"--config={it}" for it in settings))
    cluster.quipu("pub", "healthtech.patient.events", "{}")
    topic = cluster.query("topic", "describe", "healthtech.patient.events")
    assert [len(it["replicas"]) for it in topic["partitions"]] == [3] * 12
    assert {it["key"]: it["value"] for it in topic["config"]}["min-insync"] == "2"


def test_curl_alone_publishes_streams_and_acknowledges(cluster):
    def curl(node, path, *flags):
        login = ["--cacert", "certs/ca.crt", "--oauth2-bearer", cluster.service["QUIPU_TOKEN"]]
        url = f"{cluster.urls[node]}/v1/topics/policy.drafted/{path}"
        return cluster.start(["curl", "--fail-with-body", "--silent", *login, *flags, url])

    def call(node, path, *flags):
        return json.loads(curl(node, path, *flags).finish()[0])

    call(1, "queues/reviews?create=true", "-X", "PUT")
    browser = curl(1, "events", "-N")
    until("the start of the stream", lambda: "event: start" in browser.lines())
    call(2, "events", "-d", '{"id":"P-1"}')
    until("the event in the stream", lambda: any('"value":{"id":"P-1"}' in it for it in browser.lines()))

    (record,) = call(3, "queues/reviews/receive", "-d", '{"wait":"30s"}')["records"]
    assert record["value"] == {"id": "P-1"} and cluster.query("queue", "describe", "reviews")["unsettled"] == 1
    call(1, "queues/reviews/settle", "-d", json.dumps([{"receipt": record["receipt"], "verdict": "ack"}]))
    assert cluster.query("queue", "describe", "reviews")["unsettled"] == 0


def test_an_operator_sees_a_stuck_event_with_its_holder_and_deliveries(cluster):
    inspection = Bus("inspection")
    stuck = threading.Event()
    released = threading.Event()

    @inspection.queue("inspectors", order="key").on(topic="inspections")
    def inspect(meta: Meta):
        if meta.deliveries == 1:
            raise RuntimeError("the first delivery fails")
        stuck.set()
        released.wait()

    bus.publish({"permit": 1}, topic="inspections")
    with inspection.running():
        until("the second delivery", stuck.is_set)
        (oldest,) = cluster.query("queue", "describe", "inspectors")["partitions"][0]["oldest"]
        released.set()
    assert (oldest["offset"], oldest["state"], oldest["deliveries"]) == (0, "locked", 2)
    assert oldest["holder"] == "inspection (127.0.0.1)"


def test_a_dead_letter_has_the_event_the_error_the_retry_count_and_the_metadata(cluster):
    prm = Bus("prm")
    handled = threading.Event()

    @prm.queue("prm").on(topic="referrals")
    def refer(referral: dict):
        handled.set()
        raise Reject(metadata={"service": "prm"}) from ValueError("no date")

    event_id = bus.publish({"patient": "P-1"}, topic="referrals", type="Referred", tenant="north").id
    with prm.running():
        until("the delivery", handled.is_set)
    (letter,) = cluster.events("referrals.dlq")
    assert letter["value"] == {"patient": "P-1"}
    assert [letter["envelope"][it] for it in ("id", "type", "tenant")] == [event_id, "Referred", "north"]
    fields = {name.removeprefix("quipu-dlq-"): value for name, value in letter["headers"]}
    expected = {"error": "no date", "error-type": "ValueError", "attempts": "1", "meta-service": "prm"}
    assert fields.items() >= (expected | {"topic": "referrals", "offset": "0", "group": "prm"}).items()
    assert fields["failed-at"]


def test_a_file_above_one_megabyte_is_rejected_and_is_sent_by_reference(cluster):
    topic, scan = "court.scan.attached", "x" * 1_100_000
    for name in ("intact.pdf", "replaced.pdf"):
        (cluster.home / name).write_text(scan)
        cluster.rust("scans", name).finish()
    assert pytest.raises(QuipuError, bus.publish, scan, topic=topic).value.status == 413
    assert [len(json.dumps(it["value"])) + len(json.dumps(it["headers"])) < 1000 for it in cluster.events(topic)] == [
        True
    ] * 2

    (cluster.home / "replaced.pdf").write_text(scan.upper())
    cluster.wait_committed("scans-consumer", 2, service := cluster.rust("scans"))
    assert service.lines() == ["archived 1100000 bytes"]
    (letter,) = cluster.events(f"{topic}.dlq")
    assert letter["value"]["scan"]["url"].endswith("replaced.pdf")
    assert "SHA-256" in dict(letter["headers"])["quipu-dlq-error"]


def test_a_committed_change_is_published_although_its_relay_has_crashed(cluster):
    def change(policy, end):
        outbox = f"INSERT INTO quipu_outbox (topic, key, payload) VALUES ('policy.saved', '{policy}', 'saved')"
        sql(f"BEGIN; INSERT INTO policies VALUES ('{policy}'); {outbox}; {end}")

    def relay():
        command = ["quipu", "outbox", "run", "--timeout=10s"]
        process = cluster.start(command, QUIPU_POSTGRES=postgresql.url(port), **cluster.service)
        until("an empty outbox", lambda: process.assert_running() or not sql("COPY quipu_outbox TO STDOUT"))
        return process

    cluster.quipu("topic", "create", "policy.saved", "--config=streams=on")
    port = cluster.reserve_address().split(":")[1]
    with postgresql.database(cluster, postgresql.programs(), port) as sql:
        sql("\n".join(["CREATE TABLE policies (id text);", *cluster.quipu("outbox", "schema")]))
        change("P-1", "COMMIT")
        relay().kill()
        change("P-2", "ROLLBACK")
        change("P-3", "COMMIT")
        assert [it["key"] for it in cluster.events("policy.saved")] == ["P-1"]
        cluster.kill(cluster.leader_of("policy.saved"))
        relay()
    assert sorted(it["key"] for it in cluster.events("policy.saved")) == ["P-1", "P-3"]


def test_a_partner_a_data_lake_and_a_sandbox_get_the_events_while_a_node_is_killed(cluster):
    secret = "whsec_" + "A" * 32
    partner = receiver(cluster.home / "certs/node-1", secret, status=500)
    webhook = {"url": f"https://127.0.0.1:{partner.server_port}/hooks", "secret": secret, "tls-ca": "certs/ca.crt"}
    for topic in ("verdicts", "verdicts.sandbox"):
        cluster.create_topic(topic, 3)
    publish_numbers(cluster, "verdicts", range(500))
    before = cluster.events("verdicts")
    targets = {
        "partner": {"webhook": webhook},
        "lake": {"file": {"to": "lake", "roll-time": "1s"}},
        "sandbox": {"topic": {"to": "verdicts.sandbox", "sample": "10%"}},
    }
    sinks = {name: cluster.sink(name, "verdicts", target) for name, target in targets.items()}
    until("a failed request", lambda: partner.requests)
    cluster.kill(cluster.leader_of("verdicts"))
    partner.status = 204
    publish_numbers(cluster, "verdicts", range(500, 1000))
    for name, sink in sinks.items():
        cluster.wait_committed(f"sink.{name}", 1000, sink)

    events = cluster.events("verdicts")
    assert len(events) == 1000 and all(it in events for it in before)
    assert {event["value"]["n"] for status, _, event in partner.requests if status == 204} == set(range(1000))
    lines = duckdb.sql(f"""SELECT "partition", "offset", value.n FROM read_json('{cluster.home}/lake/*/*/*.zst')""")
    assert sorted(lines.fetchall()) == sorted((it["partition"], it["offset"], it["value"]["n"]) for it in events)
    sample = {it["envelope"]["id"]: it["value"] for it in cluster.events("verdicts.sandbox")}
    assert 70 <= len(sample) <= 130
    assert sample == {it["envelope"]["id"]: it["value"] for it in events if it["envelope"]["id"] in sample}


def test_opensearch_has_each_event_once_per_id(cluster):
    (search := OpenSearch(cluster)).start()
    cluster.create_topic("visits", 3)
    publish_numbers(cluster, "visits", range(300))
    for _ in range(2):
        bus.publish({"n": 300}, topic="visits", type="CaseFiled", id="repeated", key="300")
    sink = cluster.sink("search", "visits", {"elasticsearch": {"url": search.url}})
    cluster.wait_committed("sink.search", 302, sink)
    search.call("POST", "visits/_refresh")
    hits = search.call("GET", "visits/_search?size=1000")["hits"]["hits"]
    assert sorted(it["_source"]["value"]["n"] for it in hits) == list(range(301))
