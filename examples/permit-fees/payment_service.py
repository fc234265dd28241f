"""Charges the current fee: quipu-worker payment_service.py"""

from quipu.compat import subscribe


@subscribe("FeeUpdated")
def on_fee_updated(event):
    print(f"Charging ${event['amount']} from now on.")  # Returning acknowledges the event.
