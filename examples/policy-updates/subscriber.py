"""Runs one of three services that react to policy changes: python subscriber.py ui|sync|monitor"""

import sys
from dataclasses import dataclass

import quipu

(name,) = sys.argv[1:]
bus = quipu.Bus(name)


@dataclass
class Policy:
    id: str
    title: str


@bus.queue("ui").on(topic="policy.updated")
def refresh(policy: Policy) -> None:
    print(f"ui: refreshed the list after a change to {policy.id}")


@bus.queue("sync").on(topic="policy.updated")
def push(policy: Policy) -> None:
    if not policy.title:
        raise ValueError(f"policy {policy.id} has no title")
    print(f"sync: pushed {policy.id}, {policy.title}")


@bus.queue("monitor").on(topic="policy.updated")
def log(policy: Policy) -> None:
    print(f"monitor: logged a change to {policy.id}")


bus.run(only={name})
