# As rules.yml, but each command goes to the topic of its service.
- when: ComplaintFiled
  then:
    - {emit: SendAcknowledgment, topic: notify.v1}
    - {emit: AssignInvestigator, topic: hr.v1}
