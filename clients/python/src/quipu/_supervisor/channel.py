"""The messages between the supervisor and a child. Each is a length of four bytes and a pickle."""

import asyncio
import pickle
import socket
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


Message = Ready | Start | End | Ended | Exit


class Channel:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @staticmethod
    async def open(connection: socket.socket) -> "Channel":
        return Channel(*await asyncio.open_unix_connection(sock=connection))

    def send(self, message: Message) -> None:
        """Never waits, because a child that holds the GIL reads nothing. The child's slots bound the buffer."""
        if not self._writer.is_closing():
            data = pickle.dumps(message)
            self._writer.write(len(data).to_bytes(4) + data)

    async def receive(self) -> Message | None:
        """Returns `None` once the other process has exited."""
        try:
            length = int.from_bytes(await self._reader.readexactly(4))
            message: Message = pickle.loads(await self._reader.readexactly(length))
        except (EOFError, ConnectionError):
            return None
        return message

    def close(self) -> None:
        self._writer.transport.abort()
