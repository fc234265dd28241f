# rules.yml  (very small)
- when: ComplaintFiled
  then:
    - SendAcknowledgment
    - AssignInvestigator
