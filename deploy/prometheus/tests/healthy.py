"""Runs the lab without failures. No alert may fire, and every component must be at work."""

import time

# Queries that must be positive at the end.
AT_WORK = {
    "the rule": 'increase(rules_fired_total{workload="rules"}[2m])',
    "the schedule": 'increase(rules_fired_total{workload="schedule"}[2m])',
    "the webhook sink": 'increase(sink_events_total{workload="partner"}[2m])',
    "the file sink": 'increase(event_consumed_total{workload="lake"}[2m])',
    "the relay": "increase(outbox_published_rows_total[2m])",
    "the saga worker": "increase(quipu_workflow_step_seconds_count[2m])",
    "the service": 'increase(event_consumed_total{workload="orders"}[2m])',
    "the backup job": "quipu_backup_last_success_timestamp_seconds",
    "the archive": "quipu_archive_bytes",
}


def check(lab, report, minutes):
    for minute in range(1, minutes + 1):
        time.sleep(60)
        if minute % 5 == 0:
            report.note(f"minute {minute} of {minutes}: alerts so far: {fired(lab) or 'none'}")
    report.check(f"no alert fires in {minutes} minutes", fired(lab))
    report.check("every evaluation of a rule succeeds", labels(lab, "prometheus_rule_evaluation_failures_total > 0"))
    report.check("every component is at work", idle(lab))


def labels(lab, query):
    return [str(series["metric"]) for series in lab.query(query)]


def fired(lab):
    return labels(lab, 'max_over_time(ALERTS{alertstate="firing"}[1y])')


def idle(lab):
    yield from (f"{name} is idle: {query}" for name, query in AT_WORK.items() if not lab.query(f"{query} > 0"))
    if not lab.components.partner.documents:
        yield "the webhook's receiver has no event"
