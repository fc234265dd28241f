# From five pods to three, with the decommission hook; one node has already been removed.
replicas: 3
removedNodes: [5]
scaleDown:
  mode: decommission
  from: 6
tls:
  source: secret
