"""A native and a Kafka application that publish and read numbered events, with TLS and a token."""

import json
import secrets
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from confluent_kafka import Consumer, KafkaError, Producer

from machine import QUIPU, WAIT, running_nodes
from release import Release, until
from runner import Failed, ensure

#: Seconds between two events of a producer.
INTERVAL = 0.2
#: The same for measurements. A pause shows only from the first event that it delays.
MEASURING_INTERVAL = 0.04
#: At least one on every shard.
PARTITIONS = 5
#: Seconds. Far longer than an election on a busy machine, and shorter than a stale DNS response lasts.
LONGEST_PAUSE = 15


class Stream:
    """The events of one application."""

    def __init__(self, kube: Release, name: str) -> None:
        self.name, self.topic = name, f"load-{name}-{secrets.token_hex(3)}"
        #: The time of the acknowledgement by number.
        self.acknowledged: dict[int, float] = {}
        self.read: set[int] = set()
        kube.quipu("topic", "create", self.topic, "--partitions", PARTITIONS)


class Load:
    """Runs the applications during a `with` block, and then checks that each event was read, and is stored once.

    At least `running` nodes must run at all times. This detects even a short loss of the majority,
    whatever the speed of the machine. With 0, an outage is expected.
    """

    interval = INTERVAL

    def __init__(self, kube: Release, running: int) -> None:
        self.kube, self.running = kube, running
        until("the service", lambda: kube.quipu("node", "list"))
        kube.quipu("role", "set", "load", "--allow=publish:load-*", "--allow=subscribe:load-*", "--allow=join:load-*")
        kube.quipu("user", "set", "load", "--role=load")
        self.token = kube.quipu("token", "create", "--user=load").strip()
        self.streams = self.native, self.kafka = Stream(kube, "native"), Stream(kube, "kafka")
        # `quipu pub` reports single acknowledgements only with --after, which needs a queue. Readers and groups ignore the delay.
        kube.quipu("queue", "create", "load-tickets", "--topic", self.native.topic)
        #: The time at which a reader without a group got each native event.
        self.followed: dict[int, float] = {}
        #: The time at which each event was sent.
        self.sent: list[float] = []
        self.is_sending, self.is_over = True, threading.Event()

    def __enter__(self) -> "Load":
        with ExitStack() as stack:
            pool = stack.enter_context(ThreadPoolExecutor(6))
            stack.callback(self.is_over.set)
            self.publisher = self.start(stack, "pub", "--key-field=n", "--after=1s", f"--timeout={WAIT}s")
            self.reader = self.start(stack, "sub", "--from=start", "--output=raw")
            self.subscriber = self.start(stack, "sub", "--group", self.native.topic, "--output=raw")
            self.producer = Producer({**self.kafka_settings(), "enable.idempotence": True})
            self.tasks = [pool.submit(it) for it in (self.send, self.acknowledge_native, self.acknowledge_kafka, self.follow_native, self.read_native, self.read_kafka)]
            self.goes_on()
            self.first_measured = len(self.sent)
            self.stack = stack.pop_all()
        return self

    def __exit__(self, error, *_) -> None:
        with self.stack:
            if error:
                return
            self.goes_on()
            self.is_sending = False
            self.tasks[0].result(WAIT)
            self.wait_for(len(self.sent))
            self.publisher.stdin.close()
            ensure(self.publisher.wait(WAIT) == 0, "`quipu pub` failed: see clients.log")
        for stream in self.streams:
            self.verify(stream)
        delay, _ = self.longest_wait(self.followed)
        ensure(not self.running or delay < LONGEST_PAUSE, f"reads stopped for {delay:.0f} s although a majority was running")

    def start(self, stack: ExitStack, verb: str, *words: str) -> subprocess.Popen:
        env = {"QUIPU_SERVERS": f"{self.kube.host}:9192", "QUIPU_TLS_CA": self.kube.certs / "ca.crt", "QUIPU_TOKEN": self.token}
        with open(self.kube.directory / "clients.log", "a") as log:
            process = subprocess.Popen([QUIPU, verb, self.native.topic, *words], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process

    def kafka_settings(self) -> dict:
        return {
            "bootstrap.servers": f"{self.kube.host}:9092", "log_level": 0,
            "security.protocol": "SASL_SSL", "ssl.ca.location": str(self.kube.certs / "ca.crt"),
            "sasl.mechanism": "PLAIN", "sasl.username": "load", "sasl.password": self.token,
        }

    def send(self) -> None:
        def delivered(error, event) -> None:
            ensure(not error, f"the Kafka producer failed: {error}")
            self.kafka.acknowledged[int(event.key())] = time.monotonic()

        while self.is_sending and not self.is_over.wait(self.interval):
            count = running_nodes(self.kube.namespace)
            ensure(count >= self.running, f"only {count} nodes were running at {time.strftime('%T')}, instead of {self.running}")
            number = len(self.sent)
            event = json.dumps({"n": number})
            self.sent.append(time.monotonic())
            self.producer.produce(self.kafka.topic, event, str(number), partition=number % PARTITIONS, on_delivery=delivered)
            print(event, file=self.publisher.stdin, flush=True)

    def acknowledge_native(self) -> None:
        for number, _ticket in enumerate(self.publisher.stdout):
            self.native.acknowledged[number] = time.monotonic()
        raise Failed("`quipu pub` exited: see clients.log")

    def follow_native(self) -> None:
        for line in self.reader.stdout:
            number = json.loads(line)["n"]
            ensure(number not in self.followed, f"event {number} was read twice")
            self.followed[number] = time.monotonic()
        raise Failed("`quipu sub` exited: see clients.log")

    def acknowledge_kafka(self) -> None:
        while not self.is_over.is_set():
            self.producer.poll(INTERVAL)

    def read_native(self) -> None:
        for line in self.subscriber.stdout:
            self.native.read.add(json.loads(line)["n"])
        raise Failed("`quipu sub --group` exited: see clients.log")

    def read_kafka(self) -> None:
        with Consumer({**self.kafka_settings(), "group.id": self.kafka.topic, "auto.offset.reset": "earliest"}) as consumer:
            consumer.subscribe([self.kafka.topic])
            while not self.is_over.is_set():
                event = consumer.poll(INTERVAL)
                if event is None:
                    continue
                if error := event.error():
                    # Without pods, the cluster has no address. librdkafka may report that, and keeps trying.
                    is_expected = not self.running and error.code() == KafkaError._RESOLVE
                    ensure(is_expected, f"the Kafka consumer failed: {error}")
                else:
                    self.kafka.read.add(json.loads(event.value())["n"])

    def wait_for(self, count: int) -> None:
        """Waits until the first `count` events are acknowledged and read."""

        def errors() -> list[BaseException]:
            return [it.exception() for it in self.tasks if it.done() and it.exception()]

        def is_complete() -> bool:
            for stream in self.streams:
                for what, found in ("acknowledged", stream.acknowledged), ("read", stream.read):
                    missing = [it for it in range(count) if it not in found]
                    ensure(not missing, f"{len(missing)} events of {stream.topic} were not {what}: {missing[:10]}")
            ensure(all(it in self.followed for it in range(count)), "the reader without a group lacks events")
            return True

        until("the applications", lambda: errors() or is_complete())
        ensure(not errors(), f"{errors()}")

    def goes_on(self) -> None:
        """Waits until the events of the next two seconds are acknowledged and read."""
        self.wait_for(len(self.sent) + round(2 / self.interval))

    def longest_wait(self, times: dict[int, float]) -> tuple[float, float]:
        """The longest span from sending an event until its time, and when it was sent."""
        return max((times[it] - self.sent[it], self.sent[it]) for it in range(self.first_measured, len(self.sent)))

    def verify(self, stream: Stream) -> None:
        lines = self.kube.quipu("sub", stream.topic, "--from=start", "--until=end", "--output=raw").splitlines()
        stored, sent = Counter(json.loads(it)["n"] for it in lines), Counter(range(len(self.sent)))
        ensure(stored == sent, f"{stream.topic}: lost {sorted(sent - stored)}, stored twice {sorted(stored - sent)}")
        pause, begun = self.longest_wait(stream.acknowledged)
        self.kube.pauses[stream.name] = max(self.kube.pauses.get(stream.name, 0), pause)
        since = time.strftime("%T", time.localtime(time.time() - time.monotonic() + begun))
        print(f"    {stream.name}: {len(sent)} events, longest pause {pause:.2f} s from {since}")
        ensure(not self.running or pause < LONGEST_PAUSE, "writes stopped although a majority was running")
