"""Acknowledges each complaint by email."""

from quipu import run, subscribe


def send(to, subject):
    print(f"email to {to}: {subject}")


def on_event(ev):
    if ev.event_type == "SendAcknowledgment":
        send("citizen@example.gov", f"Received complaint {ev['id']}")


subscribe(topic="notify.v1", callback=on_event)
run()
