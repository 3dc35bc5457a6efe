"""An interruption is never lost, whichever code the interpreter runs when the signal arrives."""

import os
import signal
import tempfile

import pytest
from tidefs.deploy.fstest.semantics.mounts import mounted
from tidefs.deploy.fstest.semantics.of_data import OWN_WRITE
from tidefs.deploy.fstest.semantics.plan import plan_of
from tidefs.deploy.interruption import SIGNALS, Interruption, interruption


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
        with interruption.held():
            os.kill(os.getpid(), signal.SIGHUP)
            done.append("held")
        done.append("after")

    with pytest.raises(KeyboardInterrupt), interruption.caught():
        start_something()
    assert done == ["held", "after"]


def test_an_interruption_while_the_directory_is_created_leaves_nothing(tmp_path, monkeypatch):
    create = tempfile.mkdtemp

    def create_and_interrupt(prefix):
        path = create(prefix=prefix, dir=tmp_path)
        signal.raise_signal(signal.SIGINT)
        return path

    monkeypatch.setattr(tempfile, "mkdtemp", create_and_interrupt)
    plans = [plan_of("nfs", [OWN_WRITE], overlap=True)]
    with pytest.raises(KeyboardInterrupt), interruption.caught(), mounted("x", plans, print):
        pytest.fail("the interruption was ignored")
    assert list(tmp_path.iterdir()) == []
