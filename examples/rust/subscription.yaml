flow: subscription
steps:
  - {id: notice, until: input.due, offset: -3d}
  - {id: remind, action: remind, compensation: none, on_failure: continue}
  - {id: due, until: input.due}
  - {id: charge, action: charge, pivot: true, on_failure: pause}
  - {id: renew, action: renew}
