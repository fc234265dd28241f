"""A service with the OpenTelemetry SDK, which a process cannot remove again. It prints its spans."""

import asyncio
import json
import sys
import time

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import quipu

exporter = InMemorySpanExporter()
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)

bus = quipu.Bus("traced")
queue = bus.queue("traced")
flow = bus.flow("traced", int)


@queue.on(topic="traced.first")
def forward(cents: int):
    bus.publish(cents, topic="traced.second")


@queue.on(topic="traced.second")
async def start(cents: int):
    await flow.aio.start(cents)


@flow.step
def charge(cents: int):
    raise quipu.Reject("declined")


flow.apply()
with trace.get_tracer("test").start_as_current_span("request"):
    asyncio.run(bus.aio.publish(120, topic="traced.first"))
with bus.running():
    while len(exporter.get_finished_spans()) < 4:
        time.sleep(0.05)
json.dump({it.name: json.loads(it.to_json()) for it in exporter.get_finished_spans()}, sys.stdout)
