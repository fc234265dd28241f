"""Prints every change of the fee since the first, and then waits for new ones."""

from quipu.compat import stream

for event in stream("FeeUpdated", offset="earliest"):
    print(event.meta.time, event.payload["amount"])
