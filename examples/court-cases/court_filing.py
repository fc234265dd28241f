"""Files a case: python court_filing.py CASE-123 JUV-9"""

import sys

from quipu import new_event_id, publish


def file_case(case_id, juvenile_id):
    event = {"id": new_event_id(), "type": "CaseFiled", "case_id": case_id, "juvenile_id": juvenile_id}
    publish(topic="court.case.filed", event=event)
    return "case filed"


if __name__ == "__main__":
    print(file_case(*sys.argv[1:]))
