# Expected exceptions for the live check. Every entry needs a reason, and an entry that is no longer
# needed fails the check.

# Metrics that appear only after an event that the test cluster does not trigger. A node may or may
# not export them.
sometimes: {}

# Panels that may be empty on a healthy cluster.
empty_panels: {}

# Alerts that fire in the lab although nothing is wrong.
firing:
  DlqGrowing: the service dead-letters a few events, so that its panels have data
