"""An interruption is never lost, whichever code the interpreter runs when the signal arrives."""

import os
import signal

import pytest
from tidefs.deploy.terminal.interruption import SIGNALS, Interruption


def interrupt_in_a_destructor(number):
    class Last:
        def __del__(self):
            os.kill(os.getpid(), number)

    Last()


@pytest.mark.parametrize("number", SIGNALS)
def test_the_interrupt_is_raised_and_the_handlers_are_restored(number):
    before = signal.getsignal(number)
    with pytest.raises(KeyboardInterrupt), Interruption().caught():
        os.kill(os.getpid(), number)
    assert signal.getsignal(number) is before


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_an_interrupt_swallowed_by_a_destructor_is_raised_at_the_end():
    with pytest.raises(KeyboardInterrupt), Interruption().caught():
        interrupt_in_a_destructor(signal.SIGTERM)


def test_an_interrupt_is_deferred_while_held():
    interruption, done = Interruption(), []

    def start_something():
        with interruption.deferred():
            os.kill(os.getpid(), signal.SIGHUP)
            done.append("held")
        done.append("after")

    with pytest.raises(KeyboardInterrupt), interruption.caught():
        start_something()
    assert done == ["held", "after"]
