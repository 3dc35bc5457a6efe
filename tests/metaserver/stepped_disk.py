"""A disk that loses unsynced data and fails at a chosen call, to test a crash at every step."""

import random

import trio
from tidefs.tests.sim.harness.crash_disk import CrashDisk, Died


class Dice:
    """The randomness port."""

    def __init__(self, seed: object):
        self._random = random.Random(str(seed))

    def below(self, limit: int) -> int:
        return self._random.randrange(limit)


class SteppedDisk(CrashDisk):
    """Fails at call number ``die_at`` (0 for never)."""

    def __init__(self):
        super().__init__(Dice(0))
        self.steps = 0
        self.die_at = 0

    def check_alive(self) -> None:
        self.steps += 1
        if self.steps == self.die_at:
            self.dead = True
        super().check_alive()

    def fail(self, seed: object, *, crash: bool) -> None:
        """Simulate a power failure if ``crash`` is true, and otherwise a killed process."""
        self.die_at = 0
        if crash:
            self.crash(Dice(seed))
        else:
            self.kill()


def died(error: BaseException) -> bool:
    """Return whether the error consists only of the disk's failure and resulting cancellations."""
    if isinstance(error, BaseExceptionGroup):
        return all(died(one) for one in error.exceptions)
    return isinstance(error, Died | trio.Cancelled)
