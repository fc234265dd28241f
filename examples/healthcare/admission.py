"""Admits a patient in a saga: python admission.py TENANT PATIENT WARD"""

import sys

import quipu

if len(sys.argv) != 4:
    sys.exit(__doc__)
tenant, patient_id, ward_id = sys.argv[1:]

admission = quipu.Bus("reception").flow("patient-admission")
# A repeated start with this key starts nothing.
admission.start({"patient_id": patient_id, "ward_id": ward_id}, key=patient_id, tenant=tenant)
print(f"Workflow state: {admission.wait(patient_id, timeout=600)}")
