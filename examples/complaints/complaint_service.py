"""Files a complaint: python complaint_service.py C-991 'Unpaid overtime'"""

import sys

import quipu

bus = quipu.Bus("complaints")

complaint, text = sys.argv[1:]
event = {"type": "ComplaintFiled", "id": complaint, "data": {"text": text}}
# The id also becomes the correlation id of every event that follows from this one.
bus.publish(event, topic="complaints.v1", type="ComplaintFiled", id=complaint)
