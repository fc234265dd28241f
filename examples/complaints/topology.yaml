# The targets of the rules are stores, which drop an event whose id they already have.
apiVersion: quipu/v1
topics:
- name: complaints.v1
- name: notify.v1
  config: {streams: "on"}
- name: hr.v1
  config: {streams: "on"}
