"""One run of one case in one directory: its time limit, and the figures of its rows."""

import errno
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from ....fs.ports.clock import Clock
from .caches import Caches, CacheState, settle
from .programs import NotMeasuredError, ProgramError
from .sizes import Sizes
from .timer import Timer

UNSUPPORTED = {errno.EOPNOTSUPP, errno.ENOSYS, errno.EPERM, errno.EINVAL, errno.EXDEV, errno.ESPIPE}
"""The errors with which file systems refuse an operation that they do not implement."""


class Sample(NamedTuple):
    """One measurement of a row. ``rate``: items per second. ``caches``: None if the row writes."""

    rate: float
    is_cut: bool = False
    caches: CacheState | None = None


class Missing(NamedTuple):
    """Why a row has no figure. ``is_failure``: the cause is an error, not a limitation."""

    reason: str
    is_failure: bool = False


@dataclass
class Trial:
    """``directory`` is empty at the start. ``limit_s`` applies to each row.

    ``plans``: by the name of a timer, the work that it has done in another directory. Such a timer
    does the same work, unless that takes more than ``patience`` times the limit.
    """

    directory: Path
    sizes: Sizes
    limit_s: float
    clock: Clock
    caches: Caches
    plans: Mapping[str, list[int]] = field(default_factory=dict)
    patience: float = 1.0
    timers: dict[str, Timer] = field(default_factory=dict)
    samples: dict[str, Sample] = field(default_factory=dict)
    missing: dict[str, Missing] = field(default_factory=dict)

    def timer(self, name: str) -> Timer:
        """Start a timer with the limit of a row."""
        timer = self.timers[name] = self.planned_timer(self.plans.get(name))
        return timer

    def planned_timer(self, plan: list[int] | None) -> Timer:
        """Start a timer whose work is not recorded."""
        return Timer(self.clock, self.limit_s * (1 if plan is None else self.patience), plan)

    def work(self) -> dict[str, list[int]]:
        """The ``plans`` of a trial that repeats this one."""
        return {name: timer.work for name, timer in self.timers.items() if timer.done}

    @contextmanager
    def row(self, name: str, caches: CacheState | None = None) -> Iterator[Timer]:
        """Time the block as a row. After an unsupported operation, the case continues."""
        if caches is None:
            settle(self.directory)
        timer = self.timer(name)
        with self.attempt(name):
            yield timer
            if timer.done:
                self.samples[name] = Sample(timer.done / timer.seconds(), timer.is_cut, caches)

    @contextmanager
    def attempt(self, *names: str) -> Iterator[None]:
        """If the block cannot run on this file system, record the reason for the named rows."""
        try:
            yield
        except NotMeasuredError as error:
            missing = Missing(str(error), isinstance(error, ProgramError))
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
            missing = Missing(f"not supported ({error.strerror})")
        else:
            return
        for name in set(names) - self.samples.keys():
            self.missing.setdefault(name, missing)

    def empty_caches(self, files: Iterable[Path] = ()) -> CacheState:
        """Prepare a first read of the files, or of metadata."""
        return self.caches.empty(self.directory, files)

    def both_reads(self, stem: str, files: Iterable[Path] = ()) -> Iterator[tuple[str, CacheState]]:
        """Yield the arguments of ``row`` for a first read and for its repetition."""
        yield f"{stem}_first", self.empty_caches(files)
        yield f"{stem}_again", CacheState.CACHED
