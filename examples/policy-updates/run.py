"""Plays the scenario: python3 examples/policy-updates/run.py"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from story import FOLDER, Program, begin, check, expect, new_id, quipu, say, wait_handled

begin()
apply = ("cluster", "apply", f"--file={FOLDER / 'topology.yaml'}", "--yes")
quipu(*apply)
check("the changes of a second apply", quipu(*apply)[0]["changes"], [])
say("topology.yaml declares a topic and three queues. Applying it again changes nothing.")
services = {name: Program("subscriber.py", name) for name in ("ui", "sync", "monitor")}


def update(title):
    """Publishes a change, and returns its policy and what the services have printed about it."""
    policy = new_id("P")
    Program("policy_service.py", policy, title).finish()
    for name in services:
        wait_handled("policy.updated", name)
    receivers = [name for name, service in services.items() if service.lines(policy)]
    check("the services that succeeded", receivers, list(services) if title else ["ui", "monitor"])
    return policy, [services[name].lines(policy)[0] for name in receivers]


def dead_letter(policy, attempts):
    def letters():
        found = [dict(it["headers"]) for it in quipu("replay", "policy.updated.dlq") if it["key"] == policy]
        return {(it["quipu-dlq-group"], it["quipu-dlq-attempts"], it["quipu-dlq-error"]) for it in found}

    ((queue, attempts, error),) = expect(
        "the dead letter", letters, {("sync", attempts, f"policy {policy} has no title")}
    )
    return f"{queue}: dead letter after {attempts} attempts: {error}"


policy, lines = update("Parking")
say("A policy changes, and every service gets the event.", *lines)

policy, lines = update("")
say("The next policy has no title. Only sync fails.", *lines, dead_letter(policy, "3"))

quipu("queue", "set", "sync", "--topic=policy.updated", "--max-deliveries=5")
policy, lines = update("")
say("An operator allows five attempts, without restarting the service.", dead_letter(policy, "5"))
say("OK: every service has handled each change, or stored it as a dead letter.")
