- when: CasinoAuditCompleted
  then:
    - GenerateReport
    - NotifyTribeCouncil
