import asyncio

import pytest

from quipu import CircuitBreaker, CircuitBreakerOpenError, Reject


def test_a_breaker_opens_and_closes_although_trial_calls_hang_or_are_cancelled(monkeypatch):
    now = 0
    monkeypatch.setattr("quipu._workers.breaker.monotonic", lambda: now)
    breaker = CircuitBreaker(failure_threshold=2, success_threshold=2, timeout=60, half_open_max_requests=1)

    async def throw(error):
        raise error

    def fail(error=OSError):
        with pytest.raises(error):
            asyncio.run(breaker.call(throw, error))

    def pause():
        return pytest.raises(CircuitBreakerOpenError, breaker.call, int).value.pause

    fail()
    assert breaker.call(int, "7") == 7
    fail()
    pytest.raises(ValueError, breaker.call, int, "seven")
    assert pause() == 60
    now += 60
    fail()
    assert pause() == 60
    now += 60
    fail(asyncio.CancelledError)
    hanging = breaker.call(asyncio.sleep, 0)
    assert pause() == 1
    now += 60
    breaker.call(int)
    assert breaker.state == "half-open"
    asyncio.run(hanging)
    assert breaker.state == "closed"


def test_a_decorated_coroutine_stays_one_and_a_rejection_is_no_failure():
    breaker = CircuitBreaker(failure_threshold=1)

    @breaker
    async def throw(error):
        raise error

    pytest.raises(Reject, asyncio.run, throw(Reject))
    pytest.raises(OSError, asyncio.run, throw(OSError))
    pytest.raises(CircuitBreakerOpenError, asyncio.run, throw(OSError))
