"""Texts the carriers when the fee changes."""

from quipu import ack, run, subscribe


@subscribe("FeeUpdated", order="key")
def on_fee_updated(event):
    print(f"Permit fee is now ${event.payload['amount']}.")
    ack(event)


run()
