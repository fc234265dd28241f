"""Charges the current fee."""

from quipu import run, subscribe


@subscribe("FeeUpdated", order="key")
def on_fee_updated(event):
    print(f"Charging ${event['amount']} from now on.")  # Returning acknowledges the event.


run()
