"""Runs one of three services that react to policy changes: python subscriber.py ui|sync|monitor"""

import sys

from quipu import run, subscribe


def ui(policy):
    print(f"ui: refreshed the list after a change to {policy['id']}")


def sync(policy):
    if not policy["title"]:
        raise ValueError(f"policy {policy['id']} has no title")
    print(f"sync: pushed {policy['id']}, {policy['title']}")


def monitor(policy):
    print(f"monitor: logged a change to {policy['id']}")


(name,) = sys.argv[1:]
subscribe("policy.updated", {"ui": ui, "sync": sync, "monitor": monitor}[name], queue=name)
run()
