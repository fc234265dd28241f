"""Stores each new patient in patients.db: python fhir_service.py"""

import sqlite3
from datetime import date

from events import PATIENTS, consume

database = sqlite3.connect("patients.db")
database.execute("CREATE TABLE IF NOT EXISTS patients (tenant, id, name, born, PRIMARY KEY (tenant, id))")


def handle_patient_created(event):
    patient = event["payload"]
    born = date.fromisoformat(patient["date_of_birth"])
    # An event can be delivered twice. The primary key makes the second delivery harmless.
    with database:
        row = (event["tenant_id"], patient["patient_id"], patient["name"], born.isoformat())
        is_new = database.execute("INSERT OR IGNORE INTO patients VALUES (?, ?, ?, ?)", row).rowcount
    if is_new:
        print(f"stored {patient['patient_id']}")


consume("fhir-service", [PATIENTS], {"PatientCreated": handle_patient_created})
