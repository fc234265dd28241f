"""Texts the carriers when the fee changes: quipu-worker sms_worker.py"""

from quipu.compat import ack, subscribe


@subscribe("FeeUpdated")
def on_fee_updated(event):
    print(f"Permit fee is now ${event.payload['amount']}.")
    ack(event)
