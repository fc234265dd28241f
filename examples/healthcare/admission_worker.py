"""Runs the steps of admission.yaml: python admission_worker.py [SECONDS-PER-STEP]

The third step fails for the ward `closed`. Each step records its effect in the store `admissions`.
"""

import asyncio
import sys

from quipu import EventStore, get_workflow_engine

admissions = EventStore("admissions")
pause = float(sys.argv[1]) if sys.argv[1:] else 0


async def record(context, event_type, data):
    """A step can run twice. With the effect key as its id, its event is stored once."""
    patient_id, key = context["patient_id"], context["effect_key"]
    await admissions.append_event("Admission", patient_id, event_type, data, context.tenant_id, event_id=key)
    print(f"{patient_id}: {event_type}")
    await asyncio.sleep(pause)
    return data


async def check_beds(context, input_data):
    return await record(context, "BedHeld", {"bed_id": f"{input_data['ward_id']}-1"})


async def create_admission(context, input_data):
    return await record(context, "AdmissionCreated", {"admission_id": context["effect_key"]})


async def assign_bed(context, input_data):
    if context["ward_id"] == "closed":
        raise RuntimeError("the ward is closed")
    return await record(context, "BedAssigned", {"bed_id": input_data["bed_id"]})


async def notify_ward_staff(context, input_data):
    await record(context, "WardNotified", {"admission_id": input_data["admission_id"]})


async def release_bed_hold(context, output_data):
    await record(context, "BedReleased", output_data)


async def cancel_admission(context, output_data):
    # `output_data` is empty if the step did not report a success, but its key is always known.
    await record(context, "AdmissionCancelled", {"admission_id": context["step_effect_key"]})


async def unassign_bed(context, output_data):
    await record(context, "BedUnassigned", output_data)


engine = get_workflow_engine()
engine.register_action("check_beds", check_beds)
engine.register_action("create_admission", create_admission)
engine.register_action("assign_bed", assign_bed)
engine.register_action("notify_ward_staff", notify_ward_staff)
engine.register_compensation("release_bed_hold", release_bed_hold)
engine.register_compensation("cancel_admission", cancel_admission)
engine.register_compensation("unassign_bed", unassign_bed)
asyncio.run(engine.run("patient-admission"))
