"""Evaluates each filed case once, and stores its risk score in evaluations.db: quipu-worker youth_eval.py"""

import sqlite3

from quipu.compat import ack, subscribe


def handle_case(event):
    risk = sum(event["juvenile_id"].encode()) % 100  # A real service would call its policy engine.
    with sqlite3.connect("evaluations.db") as db:  # The primary key makes a second delivery harmless.
        db.execute("CREATE TABLE IF NOT EXISTS risks (event_id PRIMARY KEY, case_id, risk)")
        row = (event["id"], event["case_id"], risk)
        is_new = db.execute("INSERT OR IGNORE INTO risks VALUES (?, ?, ?)", row).rowcount
    print(f"{event['case_id']}: risk {risk}" if is_new else f"{event['case_id']}: already evaluated")
    ack(event)


subscribe(topic="court.case.filed", callback=handle_case)
