# A stopped cluster with its maintenance pod.
stopped: true
maintenance:
  volumes: [1, 3]
  toolsImage: busybox:1
insecure: true
storage:
  journal: {size: 5Gi}
