"""Admits a patient in a saga: python admission.py TENANT PATIENT [FAILING-STEP]

If a step fails, it and the steps before it are compensated in reverse order. Each transition is
published as an event.
"""

import sys

from events import PATIENTS, WORKFLOWS, Publisher, new_event

# Each action, and the action that compensates it.
STEPS = {
    "check_beds": "release_bed_hold",
    "create_admission": "cancel_admission",
    "assign_bed": "unassign_bed",
    "notify_ward_staff": None,
}


def admit(tenant_id, patient_id, failing_step=None):
    publisher = Publisher()

    def perform(action):
        """A real workflow would call the service that implements the action."""
        if action == failing_step:
            raise RuntimeError(f"{action} failed")
        print(action)

    def record(event_type, topic=WORKFLOWS, **details):
        publisher.publish(topic, new_event(event_type, tenant_id, {"patient_id": patient_id, **details}))

    compensations = []
    for action, compensation in STEPS.items():
        # A step that fails may have had an effect, so it is compensated too.
        compensations += [compensation] if compensation else []
        try:
            perform(action)
        except RuntimeError as error:
            record("StepFailed", action=action, error=str(error))
            for compensation in reversed(compensations):
                perform(compensation)
                record("StepCompensated", action=compensation)
            record("WorkflowCompensated")
            return "COMPENSATED"
        record("StepCompleted", action=action)
    record("PatientAdmitted", PATIENTS)
    record("WorkflowCompleted")
    return "COMPLETED"


if len(sys.argv) not in (3, 4):
    sys.exit(__doc__)
print(admit(*sys.argv[1:]))
