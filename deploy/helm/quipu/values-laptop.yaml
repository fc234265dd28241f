# Three small pods on a Kubernetes with one machine.
antiAffinity: soft
resources:
  requests:
    cpu: 100m
    memory: 256Mi
storage:
  size: 5Gi
