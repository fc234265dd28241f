"""Files a complaint: python complaint_service.py C-991 'Unpaid overtime'"""

import sys

from quipu import publish

complaint, text = sys.argv[1:]
# The id also becomes the correlation id of every event that follows from this one.
publish(topic="complaints.v1", event={"type": "ComplaintFiled", "id": complaint, "data": {"text": text}})
