"""Registers the patients on standard input: python prm_service.py [--batch] < patients.csv

Each line is `tenant,patient id,name,date of birth`. Without --batch, each event is confirmed before
the next is sent, and patients that cannot be published are appended to outbox.csv.
"""

import csv
import sys

from confluent_kafka import KafkaException

from events import PATIENTS, CircuitBreaker, CircuitOpenError, Publisher, new_event


def patient_created(tenant_id, patient_id, name, date_of_birth):
    payload = {"patient_id": patient_id, "name": name, "date_of_birth": date_of_birth}
    return new_event("PatientCreated", tenant_id, payload)


def register_each(publisher, rows):
    breaker = CircuitBreaker()
    for row in rows:
        try:
            breaker.call(publisher.publish, PATIENTS, patient_created(*row))
            print(f"{row[1]}: published")
        except (KafkaException, CircuitOpenError) as error:
            with open("outbox.csv", "a", newline="", encoding="utf-8") as outbox:
                csv.writer(outbox).writerow(row)
            print(f"{row[1]}: saved in outbox.csv: {error}")


def register_all(publisher, rows):
    for row in rows:
        publisher.add_event(PATIENTS, patient_created(*row))
    publisher.flush()


if sys.argv[1:] not in ([], ["--batch"]):
    sys.exit(__doc__)
register = register_all if sys.argv[1:] else register_each
register(Publisher(), csv.reader(sys.stdin))
