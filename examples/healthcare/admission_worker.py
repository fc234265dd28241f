"""Runs the steps of admission.yaml: python admission_worker.py [SECONDS-PER-STEP]

The third step fails for the ward `closed`. Each step records its effect in the store `admissions`.
"""

import sys
import time
from dataclasses import dataclass

from quipu import Bus, Message, Task


@dataclass
class Stay:
    patient_id: str
    ward_id: str


bus = Bus("ward")
admission = bus.flow("patient-admission", Stay)
admissions = bus.store("admissions")
pause = float(sys.argv[1]) if sys.argv[1:] else 0


def record(stay: Stay, event_type: str, data: dict[str, str]) -> dict[str, str]:
    """A step can run twice. Its event has the same id in each attempt, so it is stored once."""
    admissions.append(stay.patient_id, [Message(data, type=event_type)], expected="any")
    print(f"{stay.patient_id}: {event_type}")
    time.sleep(pause)
    return data


@admission.action
def check_beds(stay: Stay) -> dict[str, str]:
    return record(stay, "BedHeld", {"bed_id": f"{stay.ward_id}-1"})


@admission.action
def release_bed_hold(stay: Stay) -> None:
    record(stay, "BedReleased", {"bed_id": f"{stay.ward_id}-1"})


@admission.action
def create_admission(stay: Stay, task: Task) -> dict[str, str]:
    return record(stay, "AdmissionCreated", {"admission_id": task.effect_key})


@admission.action
def cancel_admission(stay: Stay, task: Task) -> None:
    # The step has no output if it did not report a success, but its key is always known.
    record(stay, "AdmissionCancelled", {"admission_id": task.step_effect_key})


@admission.action
def assign_bed(stay: Stay, task: Task) -> None:
    if stay.ward_id == "closed":
        raise RuntimeError("the ward is closed")
    record(stay, "BedAssigned", task.outputs["check-bed-availability"])


@admission.action
def unassign_bed(stay: Stay, task: Task) -> None:
    record(stay, "BedUnassigned", task.outputs["check-bed-availability"])


@admission.action
def notify_ward_staff(stay: Stay, task: Task) -> None:
    record(stay, "WardNotified", task.outputs["create-admission"])


bus.run()
