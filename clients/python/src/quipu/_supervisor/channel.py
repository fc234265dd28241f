"""The messages between the supervisor and a child.

Those of one iteration of the loop are sent as a batch: a length of four bytes and a pickled list.
"""

import asyncio
import pickle
import socket
from collections import deque
from typing import NamedTuple

from .._workers.job import Job, Outcome


class Ready(NamedTuple):
    """The child has imported the application, and found these handlers."""

    handlers: frozenset[str]


class Start(NamedTuple):
    number: int  # Identifies the job in later messages.
    job: Job


class End(NamedTuple):
    number: int


class Ended(NamedTuple):
    number: int
    outcome: Outcome


class Exit(NamedTuple):
    """The child has no job, and will get none."""


type Message = Ready | Start | End | Ended | Exit


class Channel:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._unsent: list[Message] = []
        self._received: deque[Message] = deque()

    @staticmethod
    async def open(connection: socket.socket) -> Channel:
        return Channel(*await asyncio.open_unix_connection(sock=connection))

    def send(self, message: Message) -> None:
        """Never waits, because a child that holds the GIL reads nothing. The child's slots bound the buffer."""
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._write_batch)
        self._unsent.append(message)

    async def receive(self) -> Message | None:
        """Returns `None` once the other process has exited."""
        if not self._received:
            try:
                await self._read_batch()
            except EOFError, ConnectionError:
                return None
        return self._received.popleft()

    def close(self) -> None:
        self._writer.transport.abort()

    def _write_batch(self) -> None:
        batch, self._unsent = self._unsent, []
        if not self._writer.is_closing():
            data = pickle.dumps(batch)
            self._writer.write(len(data).to_bytes(4) + data)

    async def _read_batch(self) -> None:
        length = int.from_bytes(await self._reader.readexactly(4))
        self._received.extend(pickle.loads(await self._reader.readexactly(length)))
