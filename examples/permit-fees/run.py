"""Plays the scenario: python3 examples/permit-fees/run.py"""

import re
import sys
from itertools import groupby
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from story import FOLDER, Program, begin, check, expect, quipu, say, wait_handled

begin()
services = {name: Program("quipu-worker", FOLDER / f"{name}.py") for name in ("payment_service", "sms_worker")}


def fees(program):
    """The amounts that a program has printed. Delivery is at least once, so repeats are dropped."""
    return [amount for amount, _ in groupby(int(re.findall(r"\d+", it)[-1]) for it in program.lines())]


def update_fee(amount):
    Program("update_fee.py", str(amount)).finish()
    for name in services:
        wait_handled("FeeUpdated", f"permit-fees.{name}")
    return [line for it in services.values() for line in it.lines()[-1:]]


say("The fee is set to $120. Payments and text messages follow.", *update_fee(120))
update_fee(125)
say("It rises to $125, and then to $135.", *update_fee(135))

audit = Program("audit_stream.py")
history = [it["value"]["amount"] for it in quipu("replay", "FeeUpdated")]
expect("the audit", lambda: [int(it.split()[-1]) for it in audit.lines()], history)
say("An audit starts only now, and reads the whole history.", f"The last three fees were {fees(audit)[-3:]}.")

say("The fee rises to $140. The audit keeps reading.", *update_fee(140))
expect("the audit", lambda: fees(audit)[-4:], [120, 125, 135, 140])
for name, service in services.items():
    check(name, fees(service)[-4:], [120, 125, 135, 140])
say("OK: all three services have seen every fee, in order.")
