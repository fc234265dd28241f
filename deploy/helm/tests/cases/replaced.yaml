# The volume of pod 2 was lost, and pod 4 came back after its node was decommissioned.
replicas: 4
nodeIds: {"2": 102, "4": 104}
removedNodes: [2, 4]
insecure: true
