import sqlite3

from quipu import run, subscribe


def handle_case(event):
    risk = sum(event["juvenile_id"].encode()) % 100
    with sqlite3.connect("evaluations.db") as db:  # The primary key makes a second delivery harmless.
        db.execute("CREATE TABLE IF NOT EXISTS risks (event_id PRIMARY KEY, case_id, risk)")
        if db.execute("INSERT OR IGNORE INTO risks VALUES (?,?,?)", (event.event_id, event["case_id"], risk)).rowcount:
            print(f"{event['case_id']}: risk {risk}")


subscribe(topic="court.case.filed", callback=handle_case)
run()
