#!/usr/bin/env python3
"""Tests `quipu sink run` on three secure nodes, with Standard Webhooks, DuckDB, SeaweedFS and OpenSearch.

The nodes are started from QUIPU_BIN or ~/.cache/quipu/target/debug/quipu. Arguments select the tests
whose names contain one of them.
"""

import json
import sys
from pathlib import Path
from xml.etree import ElementTree

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path += [str(HERE.with_name("kafka")), str(HERE.with_name("backup"))]

import install
from cluster import Cluster
from node import Node, Process, assert_equal, until
from seaweed import KEY, SECRET, Seaweed
from suite_outcome import Outcome
from targets import OpenSearch, receiver

CURL = ["curl", "--fail", "--silent", "--noproxy", "*"]


class Sink:
    """A topic, and a sink of the same name that has only the documented permissions."""

    def __init__(self, cluster: Cluster, name: str, **kind: dict):
        self.cluster, self.name, self.published = cluster, name, 0
        cluster.quipu("topic", "create", name, "--partitions=3")
        self.token = cluster.token(name, f"subscribe:{name}", f"join:sink.{name}")
        (cluster.home / f"{name}.yaml").write_text(json.dumps({"sinks": [{"name": name, "topics": [name], **kind}]}))

    def start(self, *flags: str, **environment: str) -> Process:
        command = ["env", "-uQUIPU_TLS_CERT", "-uQUIPU_TLS_KEY", "quipu", "sink", "run", f"{self.name}.yaml"]
        return self.cluster.start([*command, *flags], QUIPU_TOKEN=self.token, **environment)

    def publish(self, count: int, *flags: str) -> None:
        lines = (json.dumps({"n": it, "k": f"K-{it % 50}"}) for it in range(self.published, self.published + count))
        self.cluster.quipu("pub", self.name, "--key-field=k", *flags, stdin="\n".join(lines))
        self.published += count

    def publish_one(self, *arguments: str) -> None:
        self.cluster.quipu("pub", self.name, *arguments)
        self.published += 1

    def wait(self, process: Process) -> None:
        def is_done() -> bool:
            process.assert_running()
            return self.cluster.committed(f"sink.{self.name}") == self.published

        until("all events to be committed", is_done)


def logs(process: Process, text: str) -> None:
    until(f"the sink to log {text!r}", lambda: process.assert_running() or text in process.read("err"))


def assert_each_once(folder: Path, count: int) -> None:
    import duckdb

    columns = 'count(*), count(DISTINCT ("partition", "offset")), count(DISTINCT value.n)'
    assert_equal(duckdb.sql(f"SELECT {columns} FROM read_json('{folder}/*/*.jsonl.zst')").fetchall(), [(count,) * 3])


def a_webhook_gets_signed_events_after_an_outage_and_a_failover(cluster: Cluster) -> None:
    old, new = "whsec_" + "A" * 32, "whsec_" + "B" * 32
    server, metrics = receiver(cluster.home / "certs/node-1", new, status=307), cluster.reserve_address()
    url = f"https://127.0.0.1:{server.server_port}/hooks"
    sink = Sink(cluster, "partner", webhook={"url": url, "secret": "${OLD} ${NEW}", "tls-ca": "certs/ca.crt"})
    schema = {"type": "record", "name": "Fee", "fields": [{"name": "n", "type": "int"}, {"name": "k", "type": "string"}]}
    (cluster.home / "partner-value.avsc").write_text(json.dumps(schema))
    sink.publish(200)
    cluster.quipu("schema", "register", "partner-value.avsc")
    process = sink.start("--metrics", metrics, OLD=old, NEW=new)
    logs(process, "redirects are not followed")
    assert_equal(cluster.run(["curl", "--silent", "--noproxy", "*", f"{metrics}/health/ready"]), ["failing"])
    cluster.kill(leader := cluster.leader_of("partner"))
    server.status = 204
    sink.publish(100)
    sink.wait(process)
    cluster.start_node(leader)
    cluster.wait_healthy()
    accepted = {id: event.get("decoded", event["value"])["n"] for status, id, event in server.requests if status == 204}
    assert_equal(sorted(accepted.values()), list(range(300)))
    assert any("decoded" in event for _, _, event in server.requests)

    server.status = 422
    sink.publish(1)
    sink.wait(process)
    server.status = 204
    cluster.quipu("dlq", "redrive", "partner.dlq")
    until("the redriven event", lambda: server.requests[-1][0] == 204)
    assert_equal(server.requests[-1][1], server.requests[-2][1])
    page = cluster.run([*CURL, f"{metrics}/health/ready", f"{metrics}/metrics"])
    counts = {it.split("{")[0]: int(it.split()[-1]) for it in page if it.startswith("sink_")}
    assert page[0] == "ready" and counts["sink_events_total"] >= 300 and counts["sink_failures_total"] > 0, page
    assert counts["sink_dead_letters_total"] == 1, page
    process.stop()


def files_in_s3_have_each_record_once_after_kills(cluster: Cluster) -> None:
    with Seaweed() as s3:
        sink = Sink(cluster, "lake", file={"to": s3.url, "roll-size": "32KiB", "roll-time": "2s"})
        denied = sink.start(**s3.environment | {"AWS_SECRET_ACCESS_KEY": "wrong"})
        assert_equal(denied.child.wait(60), 4)
        curl = [*CURL, "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY}:{SECRET}"]

        def names() -> list[str]:
            listing = ElementTree.fromstring("".join(cluster.run([*curl, f"{s3.address}/quipu"])))
            return [it.text for it in listing.iterfind(".//{*}Key")]

        processes = [sink.start(**s3.environment)]
        for _ in range(3):
            processes.append(sink.start(**s3.environment))
            before = len(names())
            sink.publish(3000)
            until("a new file", lambda: len(names()) > before)
            processes.pop(0).kill()
        cluster.kill(leader := cluster.leader_of("lake"))
        sink.publish(1000)
        sink.wait(processes[0])
        processes[0].stop()
        cluster.start_node(leader)
        cluster.wait_healthy()
        for name in names():
            cluster.run([*curl, "--create-dirs", "-o", name, f"{s3.address}/quipu/{name.replace('=', '%3D')}"])
    assert_each_once(cluster.home / "lake", sink.published)


def duckdb_and_jq_read_files_and_exports_whatever_a_value_holds(cluster: Cluster) -> None:
    import duckdb

    install.require("jq", "--version")
    values = [r'{"a":"\ud83d"}', r'{"\udc00":1}', '{"a":1,"a":2}', '{"a":1,"A":2}', r'{"\u0000":1}', "[1e999]", "text"]
    values += [f"[{'9' * 5000}]", *('{"a":' * depth + "1" + "}" * depth for depth in (120, 2000))]
    sink = Sink(cluster, "odd", file={"to": "odd-files", "roll-time": "1s"})
    for value in values:
        sink.publish_one(value)
    sink.wait(process := sink.start())
    process.stop()
    cluster.quipu("export", "odd", "-f", "odd.jsonl")

    for files in "odd.jsonl", "odd-files/odd/*/*.jsonl.zst":
        query = f"SELECT count(value) FROM read_json('{cluster.home}/{files}', columns = {{value: 'JSON'}})"
        assert_equal(duckdb.sql(query).fetchall(), [(len(values),)])
    assert_equal(len(cluster.run(["jq", "-c", "select(.topic) | .value", "odd.jsonl"])), len(values))


def files_of_a_recreated_topic_are_not_taken_for_duplicates(cluster: Cluster) -> None:
    sink = Sink(cluster, "archive", file={"to": "files", "roll-time": "1s"})
    sink.publish(200)
    sink.wait(process := sink.start())
    cluster.quipu("topic", "delete", "archive", "--yes")
    cluster.quipu("topic", "create", "archive", "--partitions=3")
    sink.published = 0
    sink.publish(100)
    logs(process, "move the topic's folder away")
    (cluster.home / "files/archive").rename(cluster.home / "old")
    sink.wait(process)
    assert_each_once(cluster.home / "old", 200)
    assert_each_once(cluster.home / "files/archive", 100)


def opensearch_indexes_each_event_once_and_only_bad_events_become_dead_letters(cluster: Cluster) -> None:
    search = OpenSearch(cluster)
    sink = Sink(cluster, "search", elasticsearch={"url": search.url})
    sink.publish(1000, "--type=FeePaid")
    logs(process := sink.start(), "no response from")
    search.start("http.max_content_length=100kb")
    sink.wait(process)
    search.call("POST", "search/_close")
    for value in ["plain text", "[1]", '{\n"n": 7}', '{"n": "not a number"}', "x" * 110_000]:
        sink.publish_one(value)
    sink.publish_one("--key=K-1", "--tombstone")
    logs(process, "index_closed_exception")
    search.call("POST", "search/_open")
    sink.wait(process)
    process.stop()
    kinds = sorted(dict(it["headers"])["quipu-dlq-error-type"] for it in cluster.events("search.dlq"))
    assert_equal(kinds, ["mapper_parsing_exception", "too-large"])

    cluster.quipu("group", "reset", "sink.search", "--to=start", "--yes")
    sink.wait(sink.start())
    search.call("POST", "search/_refresh")
    queries = {"*": 1004, "envelope.type:FeePaid": 1000, "value.n:7": 2, "value_text:plain": 1}
    assert_equal({it: search.call("GET", f"search/_count?q={it}")["count"] for it in queries}, queries)
    event = next(it for it in cluster.events("search") if "envelope" in it)
    hits = search.call("GET", f"search/_search?q=envelope.id.keyword:{event['envelope']['id']}")["hits"]["hits"]
    assert_equal([it["_source"]["value"] for it in hits], [event["value"]])


def opensearch_has_the_last_event_of_each_key_until_its_tombstone(cluster: Cluster) -> None:
    search = OpenSearch(cluster)
    search.start()
    sink = Sink(cluster, "patients", elasticsearch={"url": search.url, "id": "key"})
    sink.publish(200)
    sink.publish_one("an event without a key")
    long_key = "k" * 600
    sink.publish_one(f"--key={long_key}", "too long for an id")
    for key in ["K-0", long_key, "unknown"]:
        sink.publish_one(f"--key={key}", "--tombstone")

    sink.wait(sink.start())

    search.call("POST", "patients/_refresh")
    hits = search.call("GET", "patients/_search?size=100")["hits"]["hits"]
    assert_equal({it["_id"]: it["_source"]["value"]["n"] for it in hits}, {f"K-{it}": 150 + it for it in range(1, 50)})
    assert_equal([dict(it["headers"])["quipu-dlq-error-type"] for it in cluster.events("patients.dlq")], ["no-key"])


def a_topic_is_copied_to_another_cluster(cluster: Cluster) -> None:
    with Node() as other:
        other.quipu("topic", "create", "copy", "-c", "cleanup-policy=compact")
        sink = Sink(cluster, "sandbox", topic={"to": "copy", "cluster": {"servers": "${OTHER}"}})
        sink.publish_one("a compacted topic needs a key")
        sink.publish(500)
        sink.wait(sink.start(OTHER=other.environment["QUIPU_SERVERS"]))
        latest = {it["key"]: it["value"]["n"] for it in other.events("copy")}
    assert_equal(sorted(latest.values()), list(range(451, 501)))
    assert_equal(len(cluster.events("sandbox.dlq")), 1)


TESTS = [
    a_webhook_gets_signed_events_after_an_outage_and_a_failover,
    files_in_s3_have_each_record_once_after_kills,
    duckdb_and_jq_read_files_and_exports_whatever_a_value_holds,
    files_of_a_recreated_topic_are_not_taken_for_duplicates,
    opensearch_indexes_each_event_once_and_only_bad_events_become_dead_letters,
    opensearch_has_the_last_event_of_each_key_until_its_tombstone,
    a_topic_is_copied_to_another_cluster,
]


def main() -> int:
    words = sys.argv[1:] or [""]
    for word in words:
        if not any(word in it.__name__ for it in TESTS):
            sys.exit("\n".join([__doc__, *(it.__name__ for it in TESTS)]))
    chosen = [it for it in TESTS if any(word in it.__name__ for word in words)]
    outcome = Outcome("the sink suite")
    with outcome.attempt():
        install.require("curl", "--version")
        install.activate(HERE / "requirements.txt")
        for test in chosen:
            with outcome.attempt(test.__name__), Cluster(secure=True) as cluster:
                with outcome.test(test.__name__, cluster.output):
                    test(cluster)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
