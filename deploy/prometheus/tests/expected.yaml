# Expected exceptions for the live check. Every entry needs a reason, and an entry that is no longer
# needed fails the check.

# Metrics that appear only after an event that the test cluster does not trigger. A node may or may
# not export them.
sometimes: {}

# Metrics of features that this release lacks; standin.py simulates them. When the code exports one,
# remove it here and in standin.py.
not_yet:
  quipu_workflow_instances: no workflows
  quipu_workflow_step_seconds: no workflows
  quipu_workflow_compensations_total: no workflows
  quipu_timers_overdue: no workflows

# Panels that may be empty on a healthy cluster.
empty_panels: {}

# Alerts that fire in the lab although nothing is wrong.
firing:
  DlqGrowing: the service dead-letters a few events, so that its panels have data
