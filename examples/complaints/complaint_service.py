"""Files a complaint: python complaint_service.py 'Unpaid overtime'"""

import sys
import uuid

from quipu import publish


def file_complaint(payload):
    cid = f"C-{uuid.uuid4().hex}"  # Rules take two events with the same id for one.
    event = {"type": "ComplaintFiled", "id": cid, "data": payload}
    publish(topic="complaints.v1", event=event)
    return cid


if __name__ == "__main__":
    print(file_complaint({"text": sys.argv[1]}))
