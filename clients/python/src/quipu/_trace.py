"""W3C Trace Context in the headers of events, and the spans of handlers.

The current span is a context variable, so both functions run in the caller's or the handler's context.
"""

from collections.abc import Generator, Mapping
from contextlib import contextmanager

from opentelemetry import context, trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

# Not the application's propagator: baggage would be stored with every event, and a signal rejects other headers.
_propagator = TraceContextTextMapPropagator()
_tracer = trace.get_tracer("quipu")


def headers() -> dict[str, str]:
    """Returns `traceparent` and `tracestate` of the current span, or nothing outside a trace."""
    carrier: dict[str, str] = {}
    _propagator.inject(carrier)
    return carrier


@contextmanager
def consumer_span(topic: str, group: str, event_id: str, carrier: Mapping[str, object]) -> Generator[None]:
    """Continues the trace in an event's headers, and records an exception that leaves the block."""
    text = {name: value for name in _propagator.fields if isinstance(value := carrier.get(name), str)}
    token = context.attach(_propagator.extract(text))
    try:
        if isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
            # The application has no SDK. The events that the handler publishes still carry the trace.
            yield
            return

        attributes = {
            "messaging.system": "quipu",
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
            "messaging.destination.name": topic,
            "messaging.consumer.group.name": group,
            "messaging.message.id": event_id,
        }
        with _tracer.start_as_current_span(f"process {topic}", kind=trace.SpanKind.CONSUMER, attributes=attributes):
            yield
    finally:
        context.detach(token)
