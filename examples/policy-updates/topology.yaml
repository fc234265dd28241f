apiVersion: quipu/v1
topics:
- name: policy.updated
  queues:
  - name: ui
    config: {order: key}
  - name: sync
    config: {order: key, max-deliveries: 3, first-pause: 100ms}
  - name: monitor
    config: {order: key}
- name: policy.updated.dlq
