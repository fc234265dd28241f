# One node, for development.
replicas: 1
antiAffinity: none
pdb:
  enabled: false
storage:
  size: 1Gi
resources:
  requests:
    cpu: 100m
    memory: 256Mi
insecure: true
backup: {url: /backup, volumeClaim: backups, unencrypted: true, keep: ""}
