"""Files that a ``coda`` mount hoards and alone changes. No fault excuses ENONET for them
(docs/spec/offline.md, "After a crash")."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from ....testbed.time_source import now_s
from ...model import Setting, ViolationError
from ..catalogue import MIXED
from . import control
from .actor import MixedActor, OpenDirectory, any_size, content_of, label_of

AVAILABLE = "a hoarded file stays readable, and has its last saved version"
FILES_PER_MOUNT = 4


def directory_of(mount_name: str) -> Path:
    """The hoarded directory of a mount, relative to the workload's."""
    return Path(f"hoarded-{mount_name}")


def hoard_path(setting: Setting, mount_name: str) -> str:
    """The line of the mount's hoard database."""
    return f"/{setting.directory}/{MIXED}/{directory_of(mount_name)}"


class HoardedFiles:
    """The hoarded files of one mount. ``reads``: how many reads were checked."""

    def __init__(self, actor: MixedActor) -> None:
        self.reads = 0
        self._actor = actor
        self._directory = directory_of(actor.name)
        self._versions = count(1)
        self._possible: dict[str, list[bytes] | None] = {}
        """By name: the last synced content, and those of interrupted replacements since then.
        None after an interrupted overwrite, which can leave any content."""

    def create(self, setting: Setting) -> None:
        """Create the files, and wait until the hoard is complete."""
        actor = self._actor
        with actor.calls(f"mkdir {self._directory}", Path()) as top:
            top.mkdir(str(self._directory), 0o755)
        for number in range(FILES_PER_MOUNT):
            self._replace(f"file-{number + 1}")
        with actor.worker.operation(f"hoard {self._directory}"):
            control.hoard(actor.worker.mount, hoard_path(setting, actor.name))

    def act(self, actor: MixedActor) -> None:
        """Save one file, or read all."""
        if actor.rng.randrange(3):
            save = actor.rng.choice([self._replace, self._overwrite])
            save(actor.rng.choice([*self._possible]))
        else:
            self.read_all()

    def read_all(self) -> None:
        """Raise ViolationError if a file is unavailable, or older than its last save."""
        worker = self._actor.worker
        for name, possible in self._possible.items():
            with self._calls(f"read the hoarded {name}", name) as directory:
                content = directory.read(name)
                worker.recent[-1].result = label_of(content)
            if possible is not None and content not in possible:
                detail = f"{name} on {self._actor.name} should have {label_of(possible[0])}"
                raise ViolationError(AVAILABLE, detail, worker.recent, [self._directory / name])
            self.reads += 1

    def _replace(self, name: str) -> None:
        version, content = self._new_content()
        if possible := self._possible.get(name):
            possible.append(content)
        with self._calls(f"replace the hoarded {name} with {label_of(content)}", name) as directory:
            directory.write(f"{name}.{version}", content, 0o644)
            directory.rename(f"{name}.{version}", name)
            os.fsync(directory.descriptor)
        self._possible[name] = [content]

    def _overwrite(self, name: str) -> None:
        _, content = self._new_content()
        self._possible[name] = None
        what = f"overwrite the hoarded {name} with {label_of(content)}"
        with self._calls(what, name) as directory:
            directory.write(name, content)
        self._possible[name] = [content]

    def _new_content(self) -> tuple[int, bytes]:
        version = next(self._versions)
        return version, content_of(f"version {version}", any_size(self._actor.rng))

    @contextmanager
    def _calls(self, what: str, name: str) -> Iterator[OpenDirectory]:
        worker = self._actor.worker
        try:
            with self._actor.operation(
                what, self._directory, None, [errno.ENONET], syncs_since_s=now_s()
            ) as directory:
                yield directory
        except OSError:
            detail = f"{what} on {self._actor.name} failed with ENONET"
            files = [self._directory / name]
            raise ViolationError(AVAILABLE, detail, worker.recent, files) from None
