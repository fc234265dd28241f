# Five nodes on IPv6, with manually assigned zones and without the Kafka port and the console.
replicas: 5
kafka:
  enabled: false
http:
  enabled: false
nameOverride: log
listeners:
  bindAddress: "::"
antiAffinity: soft
topologySpread:
  whenUnsatisfiable: DoNotSchedule
rack:
  byOrdinal: {"1": a, "2": b, "3": c, "4": a, "5": b}
updateStrategy:
  type: OnDelete
storage:
  size: 500Gi
  className: local-ssd
  annotations:
    team: events
tls:
  source: secret
  nodeSecret: log-nodes
  adminSecret: log-operator
archive:
  url: /archive
  volumeClaim: shared
