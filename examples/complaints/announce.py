"""Publishes an event of any type: python announce.py bills.v1 BillSigned HR-42"""

import sys

from quipu import publish

topic, event_type, case = sys.argv[1:]
publish(topic, {"id": case}, event_type=event_type, key=case, correlation_id=case)
