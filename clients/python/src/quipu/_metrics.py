"""Prometheus metrics, in the default registry. `docs/reference/metrics.md` has their meanings."""

import logging
from typing import Literal

from prometheus_client import REGISTRY, Counter, Gauge, Histogram

log = logging.getLogger("quipu")

# An application may derive the names of topics from its data, so the series of each metric are limited.
SERIES_MAX = 1000
OVERFLOW = "(other)"

_BUCKETS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800)
_BREAKER_STATES = {"closed": 0, "open": 1, "half-open": 2}

# The name of the first bus, for the breakers that name no service.
default_service: str | None = None


class _Family[M: (Counter, Gauge, Histogram)]:
    """The series of one metric, cached because `labels` validates and takes a lock."""

    def __init__(self, metric: M) -> None:
        self._metric: M = metric
        self._series: dict[tuple[str, ...], M] = {}
        try:
            REGISTRY.register(metric)
        except ValueError:
            log.warning("%s is not exported, because the application has a metric of that name", metric)

    def __getitem__(self, labels: tuple[str, ...]) -> M:
        if labels in self._series:
            return self._series[labels]

        if len(self._series) >= SERIES_MAX:
            service, *others = labels
            return self._metric.labels(service, *(OVERFLOW for _ in others))

        self._series[labels] = self._metric.labels(*labels)
        return self._series[labels]


def _counter(name: str, meaning: str, *labels: str) -> _Family[Counter]:
    return _Family(Counter(name, meaning, ("service", *labels), registry=None))


def _gauge(name: str, meaning: str, *labels: str) -> _Family[Gauge]:
    return _Family(Gauge(name, meaning, ("service", *labels), registry=None, multiprocess_mode="livemax"))


def _histogram(name: str, meaning: str, *labels: str) -> _Family[Histogram]:
    return _Family(Histogram(name, meaning, ("service", *labels), registry=None, buckets=_BUCKETS))


_published = _counter("event_published_total", "Events that the cluster acknowledged.", "topic")
_publish_errors = _counter("event_publish_errors_total", "Events whose publish failed.", "topic")
_publish_seconds = _histogram("event_publish_duration_seconds", "Time until the acknowledgement.", "topic")
_consumed = _counter("event_consumed_total", "Events delivered to the application.", "topic", "group")
_handler_errors = _counter("event_processing_errors_total", "Events whose handler failed.", "topic", "group")
_handler_seconds = _histogram("event_processing_duration_seconds", "Time that a handler ran.", "topic", "group")
_last_poll = _gauge("consumer_last_poll_timestamp_seconds", "Time of the last poll for events.", "group")
_skipped = _counter("events_skipped_total", "Events that a reader skipped.", "topic", "reason")
_dead_letters = _counter("dlq_messages_total", "Events that became dead letters.", "topic")
_redriven = _counter("dlq_retries_total", "Dead letters that were sent again.", "result")
_breaker_state = _gauge("circuit_breaker_state", "0 closed, 1 open, 2 half open.", "breaker")
_breaker_successes = _counter("circuit_breaker_successes_total", "Calls that succeeded.", "breaker")
_breaker_failures = _counter("circuit_breaker_failures_total", "Calls that failed.", "breaker")


def published(service: str, topic: str, seconds: float, *, stored: int = 0, failed: int = 0) -> None:
    """Counts the events of one publish. Both counters get a series, so that their ratio exists."""
    _published[service, topic].inc(stored)
    _publish_errors[service, topic].inc(failed)
    if stored:
        _publish_seconds[service, topic].observe(seconds)


def subscribed(service: str, topic: str, group: str) -> None:
    """Starts a queue's counters at 0, because `rate` misses the first value of a series."""
    _consumed[service, topic, group].inc(0)
    _handler_errors[service, topic, group].inc(0)
    _dead_letters[service, topic].inc(0)
    _redriven[service, "ok"].inc(0)
    _redriven[service, "failed"].inc(0)


def polled(service: str, group: str) -> None:
    _last_poll[service, group].set_to_current_time()


def handled(service: str, topic: str, group: str, seconds: float, *, has_failed: bool) -> None:
    _consumed[service, topic, group].inc()
    _handler_seconds[service, topic, group].observe(seconds)
    if has_failed:
        _handler_errors[service, topic, group].inc()


def read(service: str, topic: str, events: int) -> None:
    _consumed[service, topic, ""].inc(events)


def skipped(service: str, topic: str, reason: Literal["unknown-type", "undecodable", "redriven", "removed"]) -> None:
    _skipped[service, topic, reason].inc()


def dead_lettered(service: str, topic: str) -> None:
    _dead_letters[service, topic].inc()


def redriven(service: str, result: Literal["ok", "failed"]) -> None:
    _redriven[service, result].inc()


def breaker_state(service: str, breaker: str, state: Literal["closed", "open", "half-open"]) -> None:
    _breaker_state[service, breaker].set(_BREAKER_STATES[state])
    _breaker_successes[service, breaker].inc(0)
    _breaker_failures[service, breaker].inc(0)


def breaker_call(service: str, breaker: str, *, has_failed: bool) -> None:
    calls = _breaker_failures if has_failed else _breaker_successes
    calls[service, breaker].inc()
