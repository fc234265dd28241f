"""Admits a patient in a saga: python admission.py TENANT PATIENT WARD"""

import asyncio
import sys

from quipu import get_workflow_engine


async def admit(tenant_id, patient_id, ward_id):
    engine = get_workflow_engine()
    instance_id = await engine.start_workflow(
        workflow_id="patient-admission",
        tenant_id=tenant_id,
        context={"patient_id": patient_id, "ward_id": ward_id},
        key=patient_id,  # A repeated start returns the same instance.
    )
    await engine.wait_for_workflow(instance_id)
    print(f"Workflow state: {engine.get_instance_state(instance_id)}")


if len(sys.argv) != 4:
    sys.exit(__doc__)
asyncio.run(admit(*sys.argv[1:]))
