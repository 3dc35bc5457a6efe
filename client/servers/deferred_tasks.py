"""Collects the background tasks of a client that must not act yet."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import trio

Task = Callable[..., Awaitable[object]]


class Starter(Protocol):
    """A nursery, or ``DeferredTasks``."""

    def start_soon(self, task: Task, /, *arguments: Any) -> None: ...


class DeferredTasks:
    """Implements ``Starter``. No task runs before ``start_in``."""

    def __init__(self) -> None:
        self._tasks: list[tuple[Task, tuple[Any, ...]]] = []

    def start_soon(self, task: Task, /, *arguments: Any) -> None:
        self._tasks.append((task, arguments))

    def start_in(self, nursery: trio.Nursery) -> None:
        """Start the collected tasks."""
        tasks = self._tasks
        self._tasks = []
        for task, arguments in tasks:
            nursery.start_soon(task, *arguments)
