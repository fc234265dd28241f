"""Whatever a handler raises, its job gets an outcome that a child can send."""

import pickle
from enum import StrEnum

import pytest

from quipu import Reject
from quipu._workers.job import Job
from quipu._workers.runner import _outcome_of


class ResponseError(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


class UnprintableError(Exception):
    def __str__(self):
        raise ValueError


ERRORS = {
    "attributes": ResponseError,
    "text": UnprintableError,
    "argument": lambda: ValueError(lambda: None),
    "metadata": lambda: Reject(metadata={StrEnum("Local", "field").field: lambda: None}),
}


@pytest.mark.parametrize("oddity", ERRORS)
def test_an_odd_exception_is_logged_and_has_a_plain_outcome(oddity, caplog):
    error = ERRORS[oddity]()
    outcome = _outcome_of(Job("", "the job", {}, 1), error)
    assert pickle.loads(pickle.dumps(outcome)).error_type == type(error).__name__
    assert "the job" in caplog.text
