"""Plays the scenario: python3 examples/healthcare/run.py"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from story import FOLDER, Program, begin, check, expect, new_id, quipu, say

begin()
tenant, first, second = new_id("clinic"), new_id("P"), new_id("P")


def outcome(admission, patient, state, effects):
    """Waits for the end of an admission, and checks the effects that its steps have stored."""
    printed = check("the admission", admission.finish(), [f"Workflow state: {state}"])
    stored = [it["envelope"]["type"] for it in quipu("stream", "read", "admissions", patient)]
    return ", ".join(check("the effects", stored, effects.split())), *printed


created = ["Replaying: PatientCreated", "Replaying: PatientUpdated"]
lines = Program("event_store.py", tenant, first, "jd@example.com").finish()
check("the patient", lines, ["John Doe <jd@example.com> at version 2", *created])
say("A patient is created, changed, and rebuilt from the events.", *lines)

lines = Program("event_store.py", tenant, first, "doe@example.com").finish()[:2]
check("the patient", lines, [f"{first} already exists, at version 2", "John Doe <doe@example.com> at version 3"])
say("A second writer tries to create the same patient, gets a conflict, and changes the address.", *lines)

quipu("flow", "apply", FOLDER / "admission.yaml")
# The task of a dead worker returns when its lock expires, by default after 30 s.
quipu("queue", "set", "flow.patient-admission.check_beds", "--lock=5s")
worker = Program("admission_worker.py", "600")
admission = Program("admission.py", tenant, first, "east")
expect("the first step", lambda: worker.lines(first)[:1], [f"{first}: BedHeld"])
worker.kill()
say("The patient's admission starts. Its worker is killed in the middle of the first step.")

Program("admission_worker.py")
effects = "BedHeld AdmissionCreated BedAssigned WardNotified"
say("A new worker repeats that step, and finishes.", *outcome(admission, first, "COMPLETED", effects))

admission = Program("admission.py", tenant, second, "closed")
effects = "BedHeld AdmissionCreated BedUnassigned AdmissionCancelled BedReleased"
lines = outcome(admission, second, "COMPENSATED", effects)
say("The next patient's ward is closed. The third step fails, and the steps are undone in reverse.", *lines)
say("OK: each effect is stored once.")
