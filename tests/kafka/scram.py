"""SASL SCRAM with an API token as the password, on a cluster that requires TLS and logins."""

import time

import secure
from clients import Program
from cluster import Cluster
from failover import Counter
from node import assert_equal, until
from oauth import later_logins
from scenarios import Client

# Clients log in again after 85 to 95 % of this many seconds.
LIFETIME = 90


def login(cluster: Cluster, user: str, mechanism: str, *flags: str) -> dict[str, str]:
    """The variables for a login with a new token."""
    token = cluster.quipu("token", "create", f"--user={user}", *flags)[0]
    return {"KAFKA_USER": user, "KAFKA_PASSWORD": token, "KAFKA_MECHANISM": mechanism}


def two_tokens_of_a_user_log_in_with_both_mechanisms(cluster: Cluster, client: Client) -> None:
    topics = [f"fees-{codec}" for codec in client.codecs]
    for topic in topics:
        cluster.quipu("topic", "create", topic)
    cluster.create_user("fees", "publish:fees-*", "subscribe:fees-*", "join:mailer")
    writer = login(cluster, "fees", "SCRAM-SHA-256")
    reader = login(cluster, "fees", "SCRAM-SHA-512")

    client.produce(cluster, "fees", "permit-1\tpaid\n", **writer)
    consumer = client.consume(cluster, "mailer", topics, **reader)
    until("all records", lambda: len(consumer.lines()) >= len(topics))
    assert_equal(secure.fields(consumer, 0, 4, 5), {(topic, "permit-1", "paid") for topic in topics})
    until("the offset commits", lambda: cluster.committed("mailer") == len(topics))


def a_wrong_password_and_missing_rights_raise_the_documented_exceptions(cluster: Cluster, client: Program) -> None:
    secure.a_wrong_token_and_missing_rights_raise_the_documented_exceptions(cluster, client, "SCRAM-SHA-512")


def a_producer_logs_in_again_before_its_token_expires(cluster: Cluster, client: Program) -> None:
    cluster.quipu("topic", "create", "numbers", "--partitions=3")
    cluster.create_user("sms", "publish:numbers")
    expiring = login(cluster, "sms", "SCRAM-SHA-512", f"--valid-for={LIFETIME}s")
    counter = Counter(cluster, client, "numbers", "sms", **expiring)
    counter.wait_for_progress()

    time.sleep(LIFETIME / 2)
    before = later_logins(cluster, messages=2)
    until("a later login on an open connection", lambda: later_logins(cluster, messages=2) > before)
    counter.wait_for_progress()
