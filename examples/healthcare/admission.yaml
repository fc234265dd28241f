flow: patient-admission
name: Patient Admission Workflow
description: Complete patient admission process
steps:
  - id: check-bed-availability
    name: Check Bed Availability
    action: check_beds
    compensation: release_bed_hold
    timeout: 30s
  - id: create-admission
    name: Create Admission Record
    action: create_admission
    compensation: cancel_admission
  - id: assign-bed
    name: Assign Bed to Patient
    action: assign_bed
    compensation: unassign_bed
    pauses: [100ms, 1s]
  - id: notify-ward
    name: Notify Ward Staff
    action: notify_ward_staff
