"""One interface to all clients.

The programs in python/, node/, java/, go/, sarama/ and kafka-go/ connect to KAFKA_SERVERS and accept these commands:

produce PREFIX CODEC…   For each codec, sends the lines `key<TAB>value` of standard input to the topic
                        PREFIX-CODEC, with an idempotent producer and the header origin=kafka. An
                        empty value is sent as null. The producer of kafka-go cannot be idempotent.
consume GROUP TOPIC…    Reads from the earliest offset as a member of the group, and commits offsets,
                        until it is killed. It prints one line per record, with tabs between the topic,
                        partition, offset, timestamp, key, value and headers. Null is printed as NULL.
                        confluent-kafka and Java also report each rebalance on standard error, as
                        `revoked TIME` and `assigned TIME PARTITION…`. They are static members if
                        KAFKA_INSTANCE is set. If KAFKA_SYNC_COMMITS is set, they commit synchronously,
                        and report each result as `committed TIME` or `failed TIME ERROR`.
                        If KAFKA_ASSIGN is set, the program does not join the group. It reads that many
                        partitions of the first topic from offset 0, and `auto.offset.reset` has its
                        default (all but KafkaJS). If KAFKA_READ_COMMITTED is set, it reads only committed
                        records, as librdkafka and KafkaJS always do. kafka-go prints a transaction marker with the
                        key `|`, and fetches as few bytes as it can if KAFKA_SMALL_FETCHES is set.
                        KAFKA_RACK sets `client.rack`, and a request timeout of 5 s (confluent-kafka and Java).
member GROUP TOPIC NAME Reads as a member with this client id, and leaves when the file NAME.stop exists. It exits at
                        the first error. It prints `MICROSECONDS NAME KIND TOPIC/PARTITION OFFSET`, where the kind
                        is assigned, read, revoked or lost. A topic that starts with ^ is a regular expression.
                        KAFKA_INSTANCE makes it static. KAFKA_PROTOCOL sets `group.protocol`, also for `copy`
                        (confluent-kafka, Java, and franz-go, which accepts several names).
tick TOPIC COUNT PERIOD Sends a record to each of COUNT partitions in every period (franz-go).
count TOPIC KEY         Sends the numbers 0, 1, 2, … to each partition with an idempotent producer, until
                        the file TOPIC.stop exists. For each acknowledgement, it prints the partition,
                        the number, the offset and the time. It exits at the first failed delivery
                        (confluent-kafka and Java). If KAFKA_TOPIC_RETURNS is set, confluent-kafka
                        continues while the topic is missing. It also accepts a text to put before each
                        number, and the seconds between two records.
copy NAME ID            Copies NAME-in to NAME-out in the group NAME, in transactions with this id that also
                        commit the offsets. The new key is the partition, and the new value `copy of VALUE`.
                        It prints `committed` or `aborted` for each transaction, and exits if it is fenced.
                        If the file `hold` exists after it has written the records, it prints `holding` and
                        waits until the file is deleted (confluent-kafka, Java, franz-go and Spring).
open TOPIC ID           Writes a record in a transaction with this id, and leaves it open (Java).
abort TOPIC             Writes more than 1,000 aborted transactions and a large one among committed ones,
                        and prints `offset value` for each committed record (confluent-kafka).
transactions TOPIC      Checks a commit, an abort and a fenced producer (confluent-kafka).
errors                  Checks the exceptions for bad input (Python and Java).
denied                  Checks the exceptions for a wrong token and for missing rights (Python and Java).
console                 Checks the calls of kafka-ui and AKHQ (Java).
admin                   Creates, describes and deletes a topic, and prints what it read (sarama).
probe                   Prints the outcomes of many topic settings and limits (Java).
timeout TOPIC           Lets three transactions time out, and commits a record after each (Java).

Times are milliseconds since 1970. If KAFKA_USER is set, a program logs in with KAFKA_PASSWORD by
SASL PLAIN over TLS, and trusts the CA in the file KAFKA_CA. If KAFKA_JWT_FILE is set, confluent-kafka
and Java log in by SASL OAUTHBEARER, and read that file again every few seconds. KAFKA_MECHANISM
replaces PLAIN with SCRAM-SHA-256 or SCRAM-SHA-512. sarama and kafka-go log in only with those.
"""

from dataclasses import dataclass
from pathlib import Path

import install
from node import Fixture, Process

HERE = Path(__file__).resolve().parent
# In the order of their numbers in a batch header.
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
DEBIAN_PYTHON = "/usr/bin/python3"
# The setting of librdkafka for each variable of a login.
LOGIN_SETTINGS = {
    "KAFKA_USER": "sasl.username",
    "KAFKA_PASSWORD": "sasl.password",
    "KAFKA_MECHANISM": "sasl.mechanism",
    "KAFKA_CERTIFICATE": "ssl.certificate.location",
    "KAFKA_KEY": "ssl.key.location",
}


@dataclass
class Program:
    """One of our programs, and the command that starts its interpreter or JVM."""

    runtime: list
    main: object
    codecs: tuple[str, ...] = CODECS
    is_idempotent: bool = True

    def command(self, *arguments: str) -> list:
        return [*self.runtime, self.main, *arguments]

    def produce(self, node: Fixture, prefix: str, lines: str, **login: str) -> None:
        node.run(self.command("produce", prefix, *self.codecs), lines, **login)

    def consume(self, node: Fixture, group: str, topics: list[str], **variables: str) -> Process:
        return node.start(self.command("consume", group, *topics), **variables)


class Kcat:
    """Implements `produce` and `consume` with kcat's options."""

    codecs = CODECS
    is_idempotent = True

    def __init__(self) -> None:
        install.require("kcat", "-V")

    def command(self, node: Fixture, login: dict[str, str]) -> list[str]:
        if "KAFKA_USER" in login:
            login = {"KAFKA_MECHANISM": "PLAIN"} | login
        settings = [f"{LOGIN_SETTINGS[name]}={value}" for name, value in login.items()]
        if login:
            settings += [f"ssl.ca.location={node.environment['KAFKA_CA']}"]
            settings += ["security.protocol=SASL_SSL" if "KAFKA_USER" in login else "security.protocol=SSL"]
        # Without -E, kcat exits when it has no connection, even if it has not tried all nodes yet.
        return ["kcat", "-E", "-b", node.servers, *(f"-X{it}" for it in settings)]

    def produce(self, node: Fixture, prefix: str, lines: str, **login: str) -> None:
        command = [*self.command(node, login), "-P", "-Z", "-K\t", "-Horigin=kafka", "-Xenable.idempotence=true"]
        producers = [node.start([*command, "-z", codec, "-t", f"{prefix}-{codec}"], lines) for codec in CODECS]
        for producer in producers:
            producer.finish()

    def consume(self, node: Fixture, group: str, topics: list[str], **login: str) -> Process:
        settings = ["session.timeout.ms=6000", "heartbeat.interval.ms=500", "auto.commit.interval.ms=100"]
        options = ["-u", "-Z", "-f", r"%t\t%p\t%o\t%T\t%k\t%s\t%h\n", "-Xauto.offset.reset=earliest"]
        return node.start([*self.command(node, login), *options, *(f"-X{it}" for it in settings), "-G", group, *topics])


def debian_confluent() -> Program:
    install.require(DEBIAN_PYTHON, "-I", "-c", "import confluent_kafka")
    return Program([DEBIAN_PYTHON], HERE / "python/with_confluent_kafka.py")


def confluent() -> Program:
    return Program(install.python(HERE / "python/requirements.txt"), HERE / "python/with_confluent_kafka.py")


def kafka_python() -> Program:
    return Program(install.python(HERE / "python/requirements.txt"), HERE / "python/with_kafka_python.py")


def kafkajs() -> Program:
    # KafkaJS has no other codecs built in.
    return Program(install.node(HERE / "node/package.json"), HERE / "node/with_kafkajs.js", ("none", "gzip"))


def java() -> Program:
    return Program(install.java(HERE / "java"), "Main")


def java_3() -> Program:
    return Program(install.java(HERE / "java", install.JAVA_3), "Main")


def franz_go() -> Program:
    return Program([], install.go(HERE / "go"))


def kafka_go() -> Program:
    return Program([], install.go(HERE / "kafka-go"), is_idempotent=False)


def sarama() -> Program:
    # Its default `Config.Version` does not allow zstd.
    return Program([], install.go(HERE / "sarama"), CODECS[:-1])
