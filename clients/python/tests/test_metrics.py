"""The metrics of a service, as Prometheus sees them."""

import re
import subprocess
import sys

import pytest
from node import ROOT, until
from prometheus_client import REGISTRY, Counter

import quipu
from quipu import _metrics

FAMILIES = [it._metric for it in vars(_metrics).values() if isinstance(it, _metrics._Family)]
LABELS = {it._name + ("_total" if isinstance(it, Counter) else ""): it._labelnames for it in FAMILIES}
QUERIES = [
    "sum(consumer_lag_messages) by (service)",
    "rate(event_published_total[5m])",
    "rate(event_publish_errors_total[5m]) / rate(event_published_total[5m])",
    'circuit_breaker_state{service="metered"}',
]


def totals(service):
    """The sum of each metric. A histogram counts its observations."""
    samples = [it for family in REGISTRY.collect() for it in family.samples if it.labels.get("service") == service]
    return {name: sum(it.value for it in samples if it.name in (name, f"{name}_count")) for name in LABELS}


@pytest.mark.quick
def test_the_documents_list_every_metric_with_its_labels():
    reference = (ROOT / "docs/reference/metrics.md").read_text(encoding="utf-8").split("\n## Services")[1]
    meanings = dict(re.findall(r"^\| `(\w+)` (.*)", reference, re.MULTILINE))
    guide = (ROOT / "docs/how-to/python.md").read_text(encoding="utf-8")
    for name, labels in LABELS.items():
        assert all(it in meanings[name] for it in labels), name
        assert f"`{name}`" in guide


@pytest.mark.quick
def test_further_topics_share_one_series():
    counter = Counter("limited", "", ["service", "topic"], registry=None)
    family = _metrics._Family(counter)
    for number in range(_metrics.SERIES_MAX + 5):
        family["shop", str(number)].inc()

    assert REGISTRY.get_sample_value("limited_total", {"service": "shop", "topic": "(other)"}) == 5
    REGISTRY.unregister(counter)


def test_a_metric_of_the_application_with_the_same_name_does_not_break_the_import():
    program = "import prometheus_client; prometheus_client.Counter('event_published_total', ''); import quipu"
    done = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)
    assert "event_published is not exported" in done.stderr


def test_every_metric_counts_its_events_once(cluster, topic):
    bus = quipu.Bus("counted")
    breaker = quipu.CircuitBreaker("bank", service="counted")
    blocked = {"bad"}

    @bus.queue("counted", max_deliveries=2, first_pause=0.05).on(topic=topic, type="Fee")
    @breaker
    def pay(account: str):
        assert account not in blocked

    for account, kind in [("good", "Fee"), ("bad", "Fee"), ("good", "Other")]:
        bus.publish(account, topic=topic, type=kind, source="elsewhere")
    with pytest.raises(quipu.QuipuError):
        bus.publish("good", topic="not a topic")

    with bus.running():
        cluster.wait_settled(topic)
        blocked.clear()
        cluster.quipu("dlq", "redrive", f"{topic}.dlq")
        until("the redriven event", lambda: totals("counted")["dlq_retries_total"])

    counted = totals("counted")
    assert counted.pop("consumer_last_poll_timestamp_seconds") > 0
    assert counted == {
        "event_published_total": 3,
        "event_publish_duration_seconds": 3,
        "event_publish_errors_total": 1,
        "event_consumed_total": 4,
        "event_processing_duration_seconds": 4,
        "event_processing_errors_total": 2,
        "events_skipped_total": 1,
        "dlq_messages_total": 1,
        "dlq_retries_total": 1,
        "circuit_breaker_state": 0,
        "circuit_breaker_successes_total": 2,
        "circuit_breaker_failures_total": 2,
    }


def test_the_usual_queries_return_data_for_a_service_without_failures(topic, prometheus):
    bus = quipu.Bus("metered")
    quipu.CircuitBreaker("bank", service="metered")

    @bus.queue("metered").on(topic=topic)
    def pay(cents: int):
        pass

    with bus.running():
        bus.publish(120, topic=topic)
        for query in QUERIES:
            until(query, lambda: prometheus(query, "metered"))
