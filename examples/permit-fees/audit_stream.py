"""Prints every change of the fee since the first, and then waits for new ones."""

from quipu import stream

for event in stream("FeeUpdated", offset="earliest"):
    print(event.timestamp, event.payload["amount"])
