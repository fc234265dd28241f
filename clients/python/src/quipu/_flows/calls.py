"""Applies a flow, and starts, reads and steers its instances."""

import time
from collections.abc import Mapping
from typing import Any
from uuid import UUID

from .._calls.io import sleep
from .._errors import QuipuError, log
from .._events.ids import handled, new_id
from .._time import TIMEOUT, Deadline, Duration
from .client import FlowClient, as_text, encode, signal_arguments
from .definition import Definition
from .instance import FlowState, Instance
from .task import Signal, decode

type Key = str | int | UUID

# In seconds: the pauses between the polls of `wait`, and between its requests for the reasons.
POLL_PAUSE_MIN = 0.02
POLL_PAUSE_MAX = 2.0
REASONS_INTERVAL = 5.0
# The seconds that are kept for the last poll. With fewer, a healthy node would seem to hang.
LAST_POLL = 0.5


class AsyncFlow[Input]:
    """The calls of a `Flow` as coroutines. A start or a verb that is cancelled may still have been stored."""

    def __init__(self, client: FlowClient, definition: Definition, input_type: Any) -> None:
        self._client = client
        self._definition = definition
        self._input_type = input_type

    async def apply(self, definition: str | Mapping[str, Any] | None = None, *, timeout: Duration = TIMEOUT) -> int:
        """Makes a definition the one that new instances get, and returns its version.

        Call it once per deployment. At startup, an old program that restarts would restore its old definition.

        Args:
            definition: YAML text, or a mapping with its fields. The default is the declared steps.
            timeout: The seconds for all attempts.

        Raises:
            QuipuError: `INVALID_FLOW` names the step at fault.
        """
        if definition is None and not self._definition.steps:
            raise ValueError(f"flow {self._client.name} has no steps: declare them first, or pass a definition")
        document = self._definition.document() if definition is None else definition
        return await self._client.apply(document, Deadline(timeout))

    async def start(
        self, input: Input, *, key: Key | None = None, tenant: Key | None = None, timeout: Duration = TIMEOUT
    ) -> str:
        """Starts an instance, and returns its key. A repetition with the same key and input starts nothing.

        Args:
            input: Up to 64 KiB as JSON.
            key: Names the instance. The default is a UUID, which in a handler is the same in each delivery.
            tenant: In a handler, the default is the tenant of its event.
            timeout: The seconds for all attempts.

        Raises:
            DecodeError: The input does not have the flow's type. Nothing was sent.
            QuipuError: `INSTANCE_EXISTS` if the key has another input or tenant. `UNKNOWN_FLOW` if no definition
                was applied. If its `effect` is unknown, repeat the call with the same key.
        """
        if input is None:
            raise TypeError("the input is None, which the cluster would store as {}: pass {}, or another value")

        deadline = Deadline(timeout)
        if tenant is None and (cause := handled.get()):
            tenant = cause.tenant
        body = {
            "input": encode("the input", input, self._input_type),
            "tenant": None if tenant is None else as_text("tenant", tenant),
        }

        # Otherwise the instance might find no definition, or on `quipu dev` get the previous one.
        patience = Deadline(deadline.left / 2)
        while self._definition.is_being_applied and patience.left:
            await sleep(POLL_PAUSE_MIN)

        given = None if key is None else as_text("key", key)
        with new_id(given, self._client.name, None, "start", None, content=body) as chosen:
            try:
                await self._client.post(deadline, "instances", body=body | {"key": chosen})
            except QuipuError as error:
                if error.effect == "unknown":
                    error.add_note(f"it is safe to repeat the call with key={chosen!r}")
                raise
        return chosen

    async def get(self, key: Key, *, timeout: Duration = TIMEOUT) -> Instance:
        """Returns the state, the result, the steps and the history of an instance.

        Raises:
            QuipuError: `UNKNOWN_INSTANCE`, or `DENIED` for a login that may only start.
        """
        found = await self._client.get(Deadline(timeout), "instances", self._key(key))
        return decode("the instance", found, Instance)

    async def state(self, key: Key, *, timeout: Duration = TIMEOUT) -> FlowState:
        """Returns the state of an instance. Its starter needs no further permission."""
        status = await self._client.get(Deadline(timeout), "instances", self._key(key), "status")
        return FlowState(status["state"])

    async def wait(self, key: Key, *, timeout: Duration = TIMEOUT) -> FlowState:
        """Waits until an instance has ended or needs an operator. **Only `COMPLETED` is a success.**

        Its starter needs no further permission. Neither the timeout nor a cancellation affects the instance.

        Args:
            key: That of the instance.
            timeout: The seconds to wait, or `math.inf`.

        Raises:
            TimeoutError: The instance has not ended. The message says what it waits for.
            QuipuError: No node has responded in that time, or `UNKNOWN_INSTANCE`.
        """
        return await Watch(self._client, self._key(key), Deadline(timeout)).run()

    async def signal[T](
        self,
        key: Key,
        signal: Signal[T] | str,
        data: T | None = None,
        *,
        id: str | None = None,
        timeout: Duration = TIMEOUT,
    ) -> FlowState | None:
        """Sends a signal, which is kept until a step waits for it.

        Args:
            key: That of the instance.
            signal: What `Flow.expect` has returned, or the signal's name.
            data: Becomes the output of the step. Up to 64 KiB as JSON.
            id: A repetition with the same id has no second effect. In a handler or a step, the default is the
                same in each delivery or attempt.
            timeout: The seconds for all attempts.

        Returns:
            The new state, or None if the request is stored for a worker to answer.

        Raises:
            DecodeError: The data does not have the type of the `Signal`. Nothing was sent.
            QuipuError: `UNKNOWN_INSTANCE` or `WRONG_FLOW_STATE`. If its `effect` is unknown, repeat the call with
                the same `id`.
        """
        return await self._send(key, "signal", signal_arguments(signal, data), id, timeout)

    async def cancel(
        self, key: Key, reason: str | None = None, *, id: str | None = None, timeout: Duration = TIMEOUT
    ) -> FlowState | None:
        """Stops an instance and undoes its steps, unless its pivot succeeds. See `signal` for `id` and the result."""
        return await self._send(key, "cancel", {"reason": reason}, id, timeout)

    async def terminate(
        self, key: Key, reason: str | None = None, *, id: str | None = None, timeout: Duration = TIMEOUT
    ) -> FlowState | None:
        """Ends an instance, and undoes nothing. See `signal` for `id` and the result."""
        return await self._send(key, "terminate", {"reason": reason}, id, timeout)

    async def retry(self, key: Key, *, id: str | None = None, timeout: Duration = TIMEOUT) -> FlowState | None:
        """Gives new attempts to a paused step, a failed compensation, or the tasks of an overdue instance.

        They have the same effect keys. See `signal` for `id` and the result.
        """
        return await self._send(key, "retry", {}, id, timeout)

    async def skip(
        self, key: Key, output: object = None, *, id: str | None = None, timeout: Duration = TIMEOUT
    ) -> FlowState | None:
        """Counts a paused step as done with this output, or a failed compensation as done by hand.

        Without an output, a step with `on_failure="continue"` counts as having had no effect. See `signal` for
        `id` and the result.
        """
        return await self._send(key, "skip", {"output": encode("the output", output)}, id, timeout)

    async def undo(self, key: Key, *, id: str | None = None, timeout: Duration = TIMEOUT) -> FlowState | None:
        """Undoes a paused or stopping instance, even past its pivot. See `signal` for `id` and the result."""
        return await self._send(key, "undo", {}, id, timeout)

    async def _send(
        self, key: Key, verb: str, body: dict[str, Any], id: str | None, timeout: Duration
    ) -> FlowState | None:
        deadline = Deadline(timeout)
        key = self._key(key)
        with new_id(id, self._client.name, key, verb, body.get("name"), content=body) as request_id:
            try:
                sent = await self._client.post(deadline, "instances", key, verb, body=body, request_id=request_id)
            except QuipuError as error:
                if id is None and error.code == "EVENT_ID_IN_USE":
                    # An earlier delivery has sent it with other data, such as the time.
                    return None
                if error.effect == "unknown":
                    error.add_note(f"it is safe to repeat the call with id={request_id!r}")
                raise
        return FlowState(sent["state"]) if sent["state"] else None

    def _key(self, key: Key) -> str:
        """Also accepts the id `FLOW/KEY`. The cluster lets no key start like that."""
        return as_text("key", key).removeprefix(f"{self._client.name}/")


class Watch:
    """Polls an instance until it ends. The reasons for its wait are read before the deadline, to meet it."""

    def __init__(self, client: FlowClient, key: str, deadline: Deadline) -> None:
        self._client = client
        self._key = key
        self._deadline = deadline
        self._reasons = ""
        self._interval = min(REASONS_INTERVAL, deadline.left / 4)
        self._reasons_due = time.monotonic() + self._interval
        self._margin = min(LAST_POLL, self._interval)
        self._has_warned = False

    async def run(self) -> FlowState:
        pause = POLL_PAUSE_MIN
        status = await self._status()
        while status["is_active"]:
            await self._read_reasons_if_due(status)
            if self._deadline.left <= self._margin:
                await sleep(self._deadline.left)
                reasons = self._reasons or f"it is {status['state']}"
                raise TimeoutError(f"{status['id']} has not ended: {reasons}")

            await sleep(min(pause, self._interval, self._deadline.left - self._margin))
            pause = min(1.3 * pause, POLL_PAUSE_MAX)
            try:
                status = await self._status()
            except QuipuError as error:
                if not error.is_transient:
                    raise
                self._reasons = f"{self._reasons} (the last poll failed: {error})".strip()
        return FlowState(status["state"])

    async def _status(self) -> Any:
        return await self._client.get(self._deadline, "instances", self._key, "status")

    async def _read_reasons_if_due(self, status: dict[str, Any]) -> None:
        if time.monotonic() < self._reasons_due or self._deadline.left <= self._margin:
            return

        self._reasons_due = time.monotonic() + self._interval
        if status["state"] == FlowState.PENDING:
            waits = [{"reason": "no_worker", "message": "no worker has started it"}]
        else:
            try:
                waits = (await self._client.get(self._deadline, "instances", self._key))["waits"]
            except QuipuError as error:
                if not error.is_transient:  # A starter may not read them.
                    self._reasons = ""
                    self._reasons_due = float("inf")
                return

        self._reasons = "; ".join(it["message"] for it in waits)
        if not self._has_warned and any(it["reason"] == "no_worker" for it in waits):
            self._has_warned = True
            log.warning("%s waits: %s", status["id"], self._reasons)
