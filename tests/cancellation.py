"""Cancels a call between any two task steps, also where no time passes."""

import itertools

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


def cancelled_at_each_step():
    """Scopes that are cancelled one step later each time, until one outlasts its iteration."""
    for steps in itertools.count(1):
        canceller = CancelAfter(steps)
        trio.lowlevel.add_instrument(canceller)
        yield canceller.scope
        trio.lowlevel.remove_instrument(canceller)
        if not canceller.scope.cancel_called:
            return
