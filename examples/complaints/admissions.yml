- when: ApplicationSubmitted
  then:
    - RunEligibilityCheck
    - ScheduleInterview
