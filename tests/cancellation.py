"""Cancels a call between any two task steps, also where no time passes."""

import itertools
from contextlib import contextmanager

import trio


class CancelAfter(trio.abc.Instrument):
    """Cancels ``scope`` after a number of task steps."""

    def __init__(self, steps):
        self.steps = steps
        self.scope = trio.CancelScope()

    def after_task_step(self, task):
        self.steps -= 1
        if self.steps == 0:
            self.scope.cancel()

    @contextmanager
    def counting(self):
        """Enter ``scope``, and count the steps within it."""
        trio.lowlevel.add_instrument(self)
        try:
            with self.scope:
                yield self.scope
        finally:
            trio.lowlevel.remove_instrument(self)


def cancelled_at_each_step():
    """Contexts that are cancelled one step later each time, until a body ends first."""
    for steps in itertools.count(1):
        canceller = CancelAfter(steps)
        yield canceller.counting()
        if not canceller.scope.cancel_called:
            return
