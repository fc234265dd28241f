"""Acknowledges each complaint by email."""

from dataclasses import dataclass

import quipu

bus = quipu.Bus("notify")
commands = bus.queue("notify", start="earliest")


@quipu.event(topic="notify.v1")
@dataclass
class SendAcknowledgment:
    id: str


@commands.on
def acknowledge(command: SendAcknowledgment) -> None:
    print(f"email to citizen@example.gov: Received complaint {command.id}")


bus.run(concurrency=1)
