"""Deferred calls run once, when the outermost round ends."""

import threading

import pytest
from tidefs.fs.ports.rounds import at_end_of_round, run_round


def test_calls_come_in_order_after_the_outermost_round():
    log = []

    def second():
        log.append("second")
        at_end_of_round(lambda: log.append("third"))

    def outer():
        at_end_of_round(lambda: log.append("first"))
        run_round(at_end_of_round, second)
        log.append("handled")

    run_round(outer)
    assert log == ["handled", "first", "second", "third"]
    assert not at_end_of_round(pytest.fail)


def test_an_error_loses_no_deferred_call():
    log = []

    def failing():
        at_end_of_round(lambda: log.append("done"))
        raise ValueError("a bug")

    with pytest.raises(ValueError, match="a bug"):
        run_round(failing)
    assert log == ["done"]
    assert not at_end_of_round(pytest.fail)


def test_another_thread_is_not_in_the_round():
    found = []
    thread = threading.Thread(target=lambda: found.append(at_end_of_round(pytest.fail)))
    run_round(lambda: (thread.start(), thread.join()))
    assert found == [False]
