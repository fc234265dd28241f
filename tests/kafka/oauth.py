"""SASL OAUTHBEARER with JWTs that expire while the clients run. `openssl` signs them."""

import base64
import json
import subprocess
import time
import urllib.request

from clients import Program
from cluster import Cluster
from failover import Counter, assert_stored_once, stop_counters
from node import assert_equal, until
from scenarios import rebalances
from secure import fields

# For how many seconds the nodes accept a JWT, including the 30 s after its `exp`.
LIFETIME = 15


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Issuer:
    """The issuer `corp`, whose key is stored in the cluster. `file` has its latest JWT."""

    def __init__(self, cluster: Cluster):
        self.home = cluster.home
        self.file = cluster.home / "jwt"
        self.openssl("genrsa", "-out", "issuer.key", "2048")
        modulus = self.openssl("rsa", "-in", "issuer.key", "-noout", "-modulus").decode().split("=")[1]
        key = {"kty": "RSA", "kid": "1", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}
        (cluster.home / "keys.json").write_text(json.dumps({"keys": [key]}))
        cluster.quipu("issuer", "set", "corp", "--iss=test", "--audience=quipu", "--keys=keys.json")

    def openssl(self, *arguments: str, stdin: bytes = b"") -> bytes:
        return subprocess.run(["openssl", *arguments], input=stdin, cwd=self.home, capture_output=True, check=True).stdout

    def issue(self, lifetime: int) -> None:
        claims = {"iss": "test", "aud": "quipu", "sub": "sms", "exp": int(time.time()) - 30 + lifetime}
        message = ".".join(encode(json.dumps(it).encode()) for it in ({"alg": "RS256", "kid": "1"}, claims))
        signature = self.openssl("dgst", "-sha256", "-sign", "issuer.key", stdin=message.encode())
        self.file.with_suffix(".new").write_text(f"{message}.{encode(signature)}")
        self.file.with_suffix(".new").replace(self.file)


def later_logins(cluster: Cluster, messages: int = 1) -> float:
    """At least this many logins were not the first of their connection, which starts with ApiVersions.

    In each login, the client sends `messages` messages.
    """
    signs = {'api="kafka_sasl_authenticate"': 1 / messages, 'api="kafka_api_versions"': -1}
    total = 0.0
    for listeners in cluster.listeners.values():
        with urllib.request.urlopen(f"http://{listeners['metrics']}/metrics") as page:
            lines = [it for it in page.read().decode().splitlines() if it.startswith("quipu_requests_total")]
        total += sum(sign * float(line.split()[-1]) for line in lines for api, sign in signs.items() if api in line)
    return total


def a_producer_and_a_consumer_log_in_again_with_new_jwts(cluster: Cluster, client: Program) -> None:
    cluster.quipu("topic", "create", "numbers", "--partitions=3")
    issuer = Issuer(cluster)
    cluster.quipu("role", "set", "sms", "--allow=publish:numbers", "--allow=subscribe:numbers", "--allow=join:sms")
    cluster.quipu("user", "set", "corp/sms", "--role=sms")

    def while_issuing(what: str, condition) -> None:
        def check() -> bool:
            if time.time() > issuer.file.stat().st_mtime + 1:
                issuer.issue(LIFETIME)
            counter.process.assert_running()
            consumer.assert_running()
            return condition()

        until(what, check)

    issuer.issue(LIFETIME)
    counter = Counter(cluster, client, "numbers", "sms", KAFKA_JWT_FILE=str(issuer.file))
    consumer = client.consume(cluster, "sms", ["numbers"], KAFKA_JWT_FILE=str(issuer.file))
    while_issuing("the first record", consumer.lines)
    expiry = time.time() + 2 * LIFETIME
    while_issuing("two sessions", lambda: time.time() > expiry)
    while_issuing("later logins on open connections", lambda: later_logins(cluster) > 0)

    issuer.issue(3600)
    stop_counters([counter])
    assert_stored_once(cluster, "numbers", [counter])
    until("all records", lambda: len(fields(consumer, 1, 2)) >= len(counter.acks))
    assert_equal(len(consumer.lines()), len(counter.acks))
    assert_equal([it[0] for it in rebalances(consumer)], ["assigned"])
