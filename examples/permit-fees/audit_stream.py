from quipu import stream

for event in stream("FeeUpdated", offset="earliest"):
    print(event.timestamp, event.payload["amount"])
