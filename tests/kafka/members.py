"""Programs that run the command `member`, and the checks of what they report."""

import time
from collections import Counter
from dataclasses import replace
from typing import NamedTuple

from clients import Program
from node import Fixture, until


def now() -> int:
    """The time of a report, in microseconds."""
    return time.time_ns() // 1000


def with_consumer_protocol(client: Program) -> Program:
    return replace(client, runtime=["env", "KAFKA_PROTOCOL=consumer", *client.runtime])


class Report(NamedTuple):
    time: int
    member: str
    # assigned, read, revoked or lost. `Member.kill` adds killed.
    kind: str
    partition: str
    offset: int


class Member:
    """One process. With franz-go, it can contain several members."""

    def __init__(self, cluster: Fixture, client: Program, group: str, topic: str, names: list[str], **variables: str):
        self.names = names
        self.stop_file = cluster.home / f"{names[0]}.stop"
        self.process = cluster.start(client.command("member", group, topic, *names), **variables)
        self.is_running = True
        self.reports: list[Report] = []
        # The latest report for each partition that it owns.
        self.latest: dict[str, Report] = {}
        self.bytes_read = 0

    def update(self) -> None:
        if self.is_running:
            self.process.assert_running()
        with open(self.process.files / "out", "rb") as output:
            output.seek(self.bytes_read)
            lines = output.read().decode().split("\n")[:-1]
        for line in lines:
            self.bytes_read += len(line) + 1
            at, member, kind, partition, offset = line.split()
            report = Report(int(at), member, kind, partition, int(offset))
            self.reports.append(report)
            if kind in ("assigned", "read"):
                self.latest[partition] = report
            else:
                self.latest.pop(partition, None)

    def owned(self) -> dict[str, Report]:
        self.update()
        return dict(self.latest)

    def leave(self) -> None:
        self.stop_file.touch()
        self.process.finish()
        self.is_running = False

    def kill(self) -> None:
        self.process.assert_running()
        self.process.kill()
        self.is_running = False
        released = [it._replace(time=now(), kind="killed") for it in self.owned().values()]
        self.reports += released


class Group:
    """Creates a topic. The group that reads it has the same name."""

    def __init__(self, cluster: Fixture, name: str, partitions: int):
        cluster.create_topic(name, partitions)
        self.cluster = cluster
        self.name = name
        self.partitions = sorted(f"{name}/{it}" for it in range(partitions))
        self.members: list[Member] = []

    def join(self, client: Program, count: int = 1, **variables: str) -> Member:
        names = [f"{self.name}-{len(self.members)}-{it}" for it in range(count)]
        self.members.append(Member(self.cluster, client, self.name, self.name, names, **variables))
        return self.members[-1]

    def running(self) -> list[Member]:
        return [it for it in self.members if it.is_running]

    def owned(self) -> list[Report]:
        return [it for member in self.running() for it in member.owned().values()]

    def reports(self, since: int = 0) -> list[Report]:
        for member in self.members:
            member.update()
        reports = [it for member in self.members for it in member.reports if it.time >= since]
        return sorted(reports, key=lambda it: it.time)

    def changes(self, since: int) -> list[Report]:
        return [it for it in self.reports(since) if it.kind != "read"]

    def is_reading(self, since: int) -> bool:
        """Whether the current owner of each partition has read from it."""
        return sorted(it.partition for it in self.owned() if it.kind == "read" and it.time > since) == self.partitions

    def is_balanced(self) -> bool:
        counts = Counter(it.member for it in self.owned())
        shares = [counts[name] for member in self.running() for name in member.names]
        return min(shares) > 0 and max(shares) - min(shares) <= 1

    def wait_for_reads(self) -> None:
        began = now()
        until("a read in each partition", lambda: self.is_reading(began))

    def settle(self) -> None:
        began = now()
        until("all members to read equal shares", lambda: self.is_balanced() and self.is_reading(began))


def assert_single_owners(reports: list[Report]) -> None:
    """A partition is assigned only after its owner has released it, and only its owner reads it."""
    owners: dict[str, str] = {}
    for report in reports:
        assert report.kind != "lost", f"a running member was removed from the group: {report}"
        if report.kind == "assigned":
            owners.setdefault(report.partition, report.member)
        owner = owners.get(report.partition)
        assert owner == report.member, f"the owner was {owner} at {report}"
        if report.kind in ("revoked", "killed"):
            del owners[report.partition]
