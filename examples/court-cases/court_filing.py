"""Files a case: python court_filing.py CASE-123 JUV-9"""

import sys

from quipu.compat import publish

case_id, juvenile_id = sys.argv[1:]
# A case is filed once, so its number can serve as the id of the event.
event = {"id": f"filed-{case_id}", "type": "CaseFiled", "case_id": case_id, "juvenile_id": juvenile_id}
publish(topic="court.case.filed", event=event)
