"""Creates a patient, changes it, and replays its tenant: python event_store.py TENANT PATIENT EMAIL"""

import asyncio
import sys
from dataclasses import dataclass
from datetime import datetime
from enum import Enum

from quipu import Conflict
from quipu.compat import Event, EventStore


class EventType(Enum):
    PATIENT_CREATED = "PatientCreated"
    PATIENT_UPDATED = "PatientUpdated"


@dataclass
class PatientAggregate:
    name: str = ""
    email: str = ""
    version: int = 0

    def apply(self, event: Event):
        if event.event_type == EventType.PATIENT_CREATED:
            self.name = f"{event['first_name']} {event['last_name']}"
        self.email = event["email"]

    def to_snapshot(self):
        return {"name": self.name, "email": self.email}

    @classmethod
    def from_snapshot(cls, state):
        return cls(**state)


async def main(tenant_id, patient_id, email):
    event_store = EventStore("patients")
    try:
        await event_store.append_event(
            aggregate_type="Patient",
            aggregate_id=patient_id,
            event_type=EventType.PATIENT_CREATED,
            event_data={"first_name": "John", "last_name": "Doe", "email": "john@example.com"},
            tenant_id=tenant_id,
            version=1,
        )
    except Conflict as conflict:
        print(f"{patient_id} already exists, at version {conflict.actual}")

    patient = event_store.rebuild_aggregate(aggregate_id=patient_id, aggregate_class=PatientAggregate)
    if patient.email != email:
        await event_store.append_event(
            "Patient", patient_id, EventType.PATIENT_UPDATED, {"email": email}, tenant_id, patient.version + 1
        )
        patient = event_store.rebuild_aggregate(patient_id, PatientAggregate)

    await event_store.save_snapshot(
        aggregate_type="Patient",
        aggregate_id=patient_id,
        state=patient.to_snapshot(),
        version=patient.version,
        tenant_id=tenant_id,
    )
    snapshot = event_store.get_snapshot(patient_id)
    patient = PatientAggregate.from_snapshot(snapshot["state"])
    print(f"{patient.name} <{patient.email}> at version {snapshot['version']}")

    async def event_handler(event: Event):
        print(f"Replaying: {event.event_type.value}")

    await event_store.replay_events(
        tenant_id=tenant_id,
        event_handler=event_handler,
        from_date=datetime(2024, 1, 1),
        event_types=[EventType.PATIENT_CREATED, EventType.PATIENT_UPDATED],
    )


if len(sys.argv) != 4:
    sys.exit(__doc__)
asyncio.run(main(*sys.argv[1:]))
