"""Assigns an investigator to each complaint."""

from quipu import run, subscribe


@subscribe("hr.v1")
def assign(command):
    print(f"investigator assigned to {command.correlation_id}")


run()
