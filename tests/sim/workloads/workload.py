"""One application with all its operations: random work in a directory of its own.

No other application touches that directory, so the model predicts every result. ``worker.py``
executes and checks the operations.
"""

from .work_on_clones import WorkOnClones


class Worker(WorkOnClones):
    """One application. ``tree`` is what its directory must look like."""

    async def work(self, steps: int) -> None:
        """Do that many random operations."""
        names = sorted(self._taste.weights)
        weights = [self._taste.weights[name] for name in names]
        for _ in range(steps):
            (name,) = self._random.choices(names, weights)
            await getattr(self, f"_{name}")()
            await self.look_back()

    async def finish(self) -> None:
        """Close everything."""
        while self.handles:
            await self._close()
