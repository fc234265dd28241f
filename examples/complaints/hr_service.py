"""Assigns an investigator to each complaint."""

import quipu

bus = quipu.Bus("hr")
commands = bus.queue("hr", start="earliest")


@commands.on(topic="hr.v1", type="AssignInvestigator")
def assign(meta: quipu.Meta) -> None:
    print(f"investigator assigned to {meta.correlation_id}")


bus.run(concurrency=1)
