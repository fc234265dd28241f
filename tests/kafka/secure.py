"""Tests on a cluster that requires TLS and logins."""

from clients import Kcat, Program
from cluster import Cluster
from failover import Counter, assert_stored_once, stop_counters
from node import Process, assert_equal, until
from scenarios import Client, publish


def secure_cluster() -> Cluster:
    return Cluster(secure=True)


def fields(consumer: Process, *indexes: int) -> set[tuple]:
    return {tuple(line.split("\t")[index] for index in indexes) for line in consumer.lines()}


def the_client_produces_and_consumes_with_the_least_rights(cluster: Cluster, client: Client) -> None:
    topics = [f"fees-{codec}" for codec in client.codecs]
    for topic in topics:
        cluster.quipu("topic", "create", topic)
    writer = cluster.token_login("writer", "publish:fees-*")
    reader = cluster.token_login("reader", "subscribe:fees-*", "join:mailer")

    client.produce(cluster, "fees", "permit-1\tpaid\npermit-2\topen\n", **writer)
    consumer = client.consume(cluster, "mailer", topics, **reader)
    expected = {(topic, *record) for topic in topics for record in [("permit-1", "paid"), ("permit-2", "open")]}
    until("all records", lambda: len(consumer.lines()) >= len(expected))
    assert_equal(fields(consumer, 0, 4, 5), expected)
    until("the offset commits", lambda: cluster.committed("mailer") == len(expected))


def a_wrong_token_and_missing_rights_raise_the_documented_exceptions(
    cluster: Cluster, client: Program, mechanism: str = "PLAIN"
) -> None:
    topics = ["hidden", "readable", "writable"]
    for topic in topics:
        publish(cluster, topic, [("permit-1", "paid")], "--create")
    login = cluster.token_login("limited", "subscribe:readable", "publish:writable", "join:errors")
    cluster.run(client.command("denied"), KAFKA_MECHANISM=mechanism, **login)
    assert_equal([len(cluster.events(topic)) for topic in topics], [1, 1, 1])


def a_token_writes_and_a_certificate_reads_while_a_leader_is_killed(cluster: Cluster, clients: tuple) -> None:
    python: Program = clients[0]
    kcat: Kcat = clients[1]
    cluster.quipu("topic", "create", "numbers", "--partitions=3")
    writer = cluster.token_login("writer", "publish:numbers")
    reader = cluster.certificate_login("reader", "subscribe:numbers", "join:mailer")

    counter = Counter(cluster, python, "numbers", "python", **writer)
    counter.wait_for_progress()
    cluster.kill(cluster.leader_of("numbers"))
    counter.wait_for_progress()
    stop_counters([counter])
    assert_stored_once(cluster, "numbers", [counter])

    expected = {(str(it.partition), str(it.offset), str(it.number)) for it in counter.acks}
    consumer = kcat.consume(cluster, "mailer", ["numbers"], **reader)
    until("all records", lambda: len(fields(consumer, 1, 2)) >= len(expected))
    assert_equal(fields(consumer, 1, 2, 5) ^ expected, set())
    until("the offset commits", lambda: cluster.committed("mailer") == len(expected))
