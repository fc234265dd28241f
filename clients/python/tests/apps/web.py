"""A FastAPI application that handles its own events."""

import asyncio
import os
from pathlib import Path

from fastapi import FastAPI

import quipu

TOPIC = os.environ["TOPIC"]

bus = quipu.Bus("web")
api = FastAPI(lifespan=bus.lifespan)
orders = bus.queue("orders")

# With --preload, this starts the private loop and opens a connection before the fork.
bus.publish("imported", topic=f"{TOPIC}.imports")


@api.post("/orders/{number}")
async def place(number: int) -> None:
    await bus.aio.publish(number, topic=TOPIC)


@orders.on(topic=TOPIC)
async def confirm(number: int) -> None:
    os.write(1, f"{number} {os.getpid()}\n".encode())
    while not Path(f"{TOPIC}.release").exists():
        await asyncio.sleep(0.05)
