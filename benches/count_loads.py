"""The loads of counts.py.

A client is a generator that yields after each request, so that the caller sets the pace.
Batches and fetches are encoded here, because a client library decides by timers when and what it sends.
"""

import http.client
import itertools
import json
import random
import socket
import struct
import time
from contextlib import closing, contextmanager
from queue import SimpleQueue
from typing import Callable, Iterator, NamedTuple
from uuid import UUID

from cluster import Cluster
from node import WAIT, assert_equal, fetch_request

RECORDS_PER_BATCH = 16
# A batch fits into one HTTP/2 frame and one TCP segment, so it is never split by timing.
VALUE = random.Random(1).randbytes(1000)
EVENT = {"text": "x" * 100}

QUEUE = "/v1/topics/jobs/queues/workers"
FLOW = "/v1/flows/single"
INSTANCE_NUMBERS = itertools.count()

PRODUCE, FETCH, INIT_PRODUCER_ID = 0, 1, 22


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def crc32c_of_byte(value: int) -> int:
    for _ in range(8):
        value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value


CRC32C_TABLE = [crc32c_of_byte(it) for it in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC32C_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def record_batch(producer: int, epoch: int, number: int) -> bytes:
    """The batch with this number of an idempotent producer, as in docs/formats/record-batch.md."""
    now, sequence = int(time.time() * 1000), number * RECORDS_PER_BATCH
    body = struct.pack(">hiqqqhii", 0, RECORDS_PER_BATCH - 1, now, now, producer, epoch, sequence, RECORDS_PER_BATCH)
    for index in range(RECORDS_PER_BATCH):
        # Attributes, timestamp delta, offset delta, no key, value, no headers. The numbers are in zigzag encoding.
        record = b"\0\0" + varint(2 * index) + b"\1" + varint(2 * len(VALUE)) + VALUE + b"\0"
        body += varint(2 * len(record)) + record
    return struct.pack(">qiibI", 0, 9 + len(body), -1, 2, crc32c(body)) + body


def encode(fields: dict[int, int | bytes]) -> bytes:
    """A protobuf message with these values by field number."""
    message = b""
    for number, value in fields.items():
        if isinstance(value, int):
            message += varint(number << 3) + varint(value)
        else:
            message += varint(number << 3 | 2) + varint(len(value)) + value
    return message


def decode(message: bytes) -> dict[int, int | bytes]:
    """The inverse of `encode`."""
    rest, fields = iter(message), {}

    def read_varint() -> int:
        byte = next(rest, 0)
        return byte if byte < 0x80 else byte & 0x7F | read_varint() << 7

    while tag := read_varint():
        assert tag & 7 in (0, 2), f"unexpected wire type in {message!r:.500}"
        value = read_varint()
        fields[tag >> 3] = bytes(itertools.islice(rest, value)) if tag & 7 else value
    return fields


def topic_id(cluster: Cluster, topic: str) -> bytes:
    return UUID(cluster.query("topic", "describe", topic)["topic_id"]).bytes


@contextmanager
def native_stream(cluster: Cluster, topic: str, method: str):
    """A channel to the topic's leader, and a function that sends a request on a stream of client.proto."""
    import grpc

    options = [("grpc.http2.bdp_probe", 0), ("grpc.enable_http_proxy", 0)]
    requests, request_ids = SimpleQueue(), itertools.count(1)
    with grpc.insecure_channel(cluster.listeners[cluster.leader_of(topic)]["client"], options) as channel:
        responses = channel.stream_stream(f"/quipu.v1.Log/{method}")(iter(requests.get, None), timeout=WAIT)

        def call(fields: dict) -> dict:
            """Returns the result for the only partition."""
            requests.put(encode({1: next(request_ids)} | fields))
            response = decode(next(responses))
            assert 2 in response, response
            return decode(response[2])

        try:
            yield channel, call
        finally:
            requests.put(None)


def native_batch(cluster: Cluster, topic: str = "native") -> Iterator[None]:
    identity = topic_id(cluster, topic)
    with native_stream(cluster, topic, "Produce") as (channel, call):
        producer = decode(channel.unary_unary("/quipu.v1.Log/InitProducer")(b"", timeout=WAIT))
        assert 3 not in producer, producer
        for number in itertools.count():
            batch = record_batch(producer.get(1, 0), producer.get(2, 0), number)
            result = call({4: encode({1: identity, 3: batch})})
            # It has an offset, and is no duplicate.
            assert 3 in result and 5 not in result, result
            yield


def native_fetch(cluster: Cluster) -> Iterator[None]:
    position = encode({1: topic_id(cluster, "read")})
    with native_stream(cluster, "read", "Fetch") as (_, call):
        while True:
            result = call({2: 500, 5: position})
            assert_equal(result.get(5, b"").count(VALUE), RECORDS_PER_BATCH)
            yield


@contextmanager
def kafka_connection(cluster: Cluster, topic: str):
    """A function that sends a request to the topic's leader, and returns the body of the response."""
    host, port = cluster.brokers[cluster.leader_of(topic)].split(":")
    with socket.create_connection((host, int(port)), WAIT) as connection, connection.makefile("rb") as stream:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def call(api: int, version: int, body: bytes) -> bytes:
            request = struct.pack(">hhih", api, version, 0, -1) + body  # correlation id 0, no client id
            connection.sendall(struct.pack(">i", len(request)) + request)
            return stream.read(int.from_bytes(stream.read(4), "big"))[4:]

        yield call


def first_partition(topic: str) -> bytes:
    """The start of a Kafka list of one topic with the partition 0."""
    return struct.pack(f">ih{len(topic)}sii", 1, len(topic), topic.encode(), 1, 0)


def kafka_batch(cluster: Cluster) -> Iterator[None]:
    partition = first_partition("kafka")
    with kafka_connection(cluster, "kafka") as call:
        error, producer, epoch = struct.unpack(">4xhqh", call(INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, 60_000)))
        assert_equal(error, 0)
        for number in itertools.count():
            batch = record_batch(producer, epoch, number)
            request = struct.pack(">hhi", -1, -1, 30_000)  # no transactional id, acks=all, timeout
            response = call(PRODUCE, 7, request + partition + struct.pack(">i", len(batch)) + batch)
            (error,) = struct.unpack_from(">h", response, len(partition))
            assert_equal(error, 0)
            yield


def kafka_fetch(cluster: Cluster) -> Iterator[None]:
    request = fetch_request("read")
    with kafka_connection(cluster, "read") as call:
        while True:
            assert_equal(call(FETCH, 10, request).count(VALUE), RECORDS_PER_BATCH)
            yield


def transaction(cluster: Cluster) -> Iterator[None]:
    """Writes one record to one partition, and commits."""
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": cluster.servers, "transactional.id": "counts", "linger.ms": 0})
    producer.init_transactions(WAIT)
    # Otherwise the first record waits for a periodic search for its topic.
    producer.list_topics("transactions", WAIT)
    while True:
        producer.begin_transaction()
        producer.produce("transactions", VALUE[:100], partition=0)
        assert_equal(producer.flush(WAIT), 0)
        yield
        producer.commit_transaction(WAIT)
        yield


@contextmanager
def http_connection(cluster: Cluster):
    """A function that sends JSON to the first node, and returns the parsed response."""
    with closing(http.client.HTTPConnection(cluster.listeners[1]["http"], timeout=WAIT)) as connection:

        def call(path: str, body: object, method: str = "POST"):
            connection.request(method, path, json.dumps(body).encode(), {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read()
            assert response.status < 300, f"{method} {path}: {response.status} {text!r}"
            return json.loads(text) if text else None

        yield call


def queue_record(cluster: Cluster) -> Iterator[None]:
    """Publishes a record, receives it and acknowledges it."""
    with http_connection(cluster) as call:
        while True:
            call("/v1/topics/jobs/events", EVENT)
            yield
            (record,) = call(f"{QUEUE}/receive", {"wait": "20s"})["records"]
            yield
            (result,) = call(f"{QUEUE}/settle", [{"receipt": record["receipt"], "verdict": "ack"}])["results"]
            assert_equal(result.get("outcome"), "done")
            yield


def saga_step(cluster: Cluster) -> Iterator[None]:
    """Starts an instance of a flow with one step, locks its task and reports the result."""
    with http_connection(cluster) as call:
        while True:
            call(f"{FLOW}/instances", {"key": f"{next(INSTANCE_NUMBERS):06}", "input": EVENT})
            yield
            (task,) = call(f"{FLOW}/tasks", {"actions": ["work"], "wait": "20s"})["tasks"]
            yield
            call(f"{FLOW}/results", {"receipt": task["receipt"], "result": "succeeded", "output": {}})
            yield


def create_topics(cluster: Cluster) -> None:
    """Each has one partition, so that no client chooses among leaders."""
    for topic in ("native", "kafka", "read", "transactions", "jobs"):
        cluster.create_topic(topic, partitions=1)
    cluster.quipu("policy", "set", "flow.*", "--config=partitions=1")

    with http_connection(cluster) as call:
        call(QUEUE, {"lock": "1m"}, "PUT")
        call(FLOW, {"flow": "single", "steps": [{"id": "only", "action": "work"}]}, "PUT")
    assert_equal(len(cluster.leaders("flow.single.events")), 1)


def store_fetched_batch(cluster: Cluster) -> None:
    """The nodes keep it in memory until their next checkpoint. After that, each fetch would read the file."""
    with closing(native_batch(cluster, "read")) as batches:
        next(batches)


class Load(NamedTuple):
    client: Callable[[Cluster], Iterator[None]]
    # The requests of one operation.
    requests: int
    # The operations of a measurement. Together, all loads must write less than one journal file.
    operations: int
    # Seconds from a response to the next request. The followers and the timers of a write finish in this time.
    pause: float
    stores: bool = True


LOADS = {
    "native-batch": Load(native_batch, requests=1, operations=400, pause=0.01),
    "kafka-batch": Load(kafka_batch, requests=1, operations=400, pause=0.01),
    "native-fetch": Load(native_fetch, requests=1, operations=5000, pause=0, stores=False),
    "kafka-fetch": Load(kafka_fetch, requests=1, operations=6000, pause=0, stores=False),
    "queue-record": Load(queue_record, requests=3, operations=80, pause=0.02),
    "saga-step": Load(saga_step, requests=3, operations=40, pause=0.05),
    "transaction": Load(transaction, requests=2, operations=80, pause=0.05),
}
