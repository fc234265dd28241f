"""Prints the commands in some topics: python department.py UpdateStatutes AlertAgencies"""

import sys

from quipu import run, subscribe

for topic in sys.argv[1:]:
    subscribe(topic, lambda command: print(f"{command.event_type} for {command.correlation_id}"))
run()
