"""Private files of several users. Each file is changed by one mount, in directories that all mounts
share."""

import errno
import os
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

from ...checkers.delivery import ChangeResult, Delivery, FileStates
from ...model import ViolationError
from .actor import MixedActor, any_size, content_of, label_of
from .layout import DIRECTORIES, FILES, SHARED, WorkloadLayout, private

PRIVATE = "another user cannot read a private file"
LIVE_MAX = 4
"""The files of one mount at a time."""


@dataclass(eq=False)
class OwnFile:
    """``path``: relative to FILES. In SHARED the file's mode protects it, and elsewhere the mode of
    its directory."""

    path: str
    user: int
    content: bytes
    history: FileStates = field(default_factory=FileStates)

    @property
    def mode(self) -> int:
        """The permissions of the file."""
        return 0o600 if self.path.startswith(SHARED) else 0o644

    @property
    def place(self) -> tuple[Path, str]:
        """The directory, relative to the workload's, and the name."""
        directory, name = os.path.split(self.path)
        return FILES / directory, name


@dataclass(eq=False)
class Deletion:
    """A removal or replacement of ``content``. ``restore``: an attempt to undo it."""

    file: OwnFile
    content: bytes
    delivery: Delivery
    restore: Delivery | None = None


class OwnFiles:
    """The files of all mounts. ``denials``: the reads that were rightly denied."""

    def __init__(self, actors: list[MixedActor], layout: WorkloadLayout) -> None:
        self.all: list[OwnFile] = []
        self.deletions: dict[MixedActor, list[Deletion]] = {actor: [] for actor in actors}
        self.denials: list[str] = []
        self._layout = layout
        self._live: dict[MixedActor, list[OwnFile]] = {actor: [] for actor in actors}
        self._numbers = count(1)

    def change(self, actor: MixedActor) -> None:
        """Change one file. A file whose change fails is left alone from then on."""
        live = self._live[actor]
        if len(live) <= actor.rng.randrange(LIVE_MAX):
            self.create(actor)
            return
        file = live.pop(actor.rng.randrange(len(live)))
        actor.rng.choice([self.remove, self.remove, self.replace, self._overwrite])(actor, file)

    def create(self, actor: MixedActor) -> None:
        """Create a file in a shared or private directory."""
        user = actor.rng.choice(self._layout.users)
        file = self._new(actor, actor.rng.choice([SHARED, private(user)]), user)
        self._write(actor, file)
        self._live[actor].append(file)

    def take(self, actor: MixedActor) -> OwnFile:
        """Return the mount's newest file, for ``remove`` or ``replace``."""
        return self._live[actor].pop()

    def remove(self, actor: MixedActor, file: OwnFile) -> None:
        """Remove a file."""
        place, name = file.place
        delivery = actor.plan(f"remove {file.path}")
        file.history.states.append(ChangeResult(delivery, None, is_atomic=True))
        self.deletions[actor].append(Deletion(file, file.content, delivery))
        with actor.change(delivery, place, file.user) as directory:
            directory.unlink(name)

    def replace(self, actor: MixedActor, file: OwnFile) -> None:
        """Rename a new file over a file."""
        (place, name) = file.place
        content = self._content(actor)
        delivery = actor.plan(f"rename {label_of(content)} over {file.path}", len(content))
        file.history.states.append(ChangeResult(delivery, content, is_atomic=True))
        self.deletions[actor].append(Deletion(file, file.content, delivery))
        with actor.change(delivery, place, file.user) as directory:
            directory.write(f"{name}.new", content, file.mode)
            directory.rename(f"{name}.new", name)
        file.content = content
        self._live[actor].append(file)

    def unprotect_directory(self, actor: MixedActor) -> None:
        """Remove the only file of a private directory, and then let everyone enter the directory.
        The file must remain private in the trash."""
        user = actor.rng.choice(self._layout.users)
        name = f"opened-{next(self._numbers)}"
        with actor.change(actor.plan(f"mkdir {name}"), FILES / DIRECTORIES, user) as directory:
            directory.mkdir(name, 0o700)
        file = self._new(actor, f"{DIRECTORIES}/{name}", user)
        self._write(actor, file)
        self.remove(actor, file)
        with actor.change(actor.plan(f"chmod 755 {name}"), FILES / DIRECTORIES, user) as directory:
            os.chmod(name, 0o755, dir_fd=directory.descriptor)

    def restore(
        self, actor: MixedActor, deletion: Deletion, source: Path, expected: tuple[int, ...]
    ) -> None:
        """Move a file out of the trash, under a new name."""
        user = deletion.file.user
        file = self._new(
            actor, SHARED if deletion.file.path.startswith(SHARED) else private(user), user
        )
        file.content = deletion.content
        (place, name) = file.place
        what = f"restore {deletion.file.path} from the trash as {file.path}"
        deletion.restore = actor.plan(what)
        file.history.states.append(ChangeResult(deletion.restore, file.content, is_atomic=True))
        with actor.change(deletion.restore, place, None, expected) as directory:
            directory.rename(source, name)
        self._live[actor].append(file)

    def read_as_other_user(self, actor: MixedActor) -> None:
        """Try to read a recent file of any mount as another user."""
        file = actor.rng.choice(self.all[-4 * LIVE_MAX :])
        self.expect_denial(actor, file, FILES, file.path, "", (errno.ENOENT,))

    def expect_denial(
        self,
        actor: MixedActor,
        file: OwnFile,
        top: Path,
        path: str,
        where: str,
        expected: tuple[int, ...],
    ) -> None:
        """Try to read a version of ``file`` at ``path`` below ``top`` as another user."""
        for user in set(self._layout.users) - {file.user}:
            what = f"read {path}{where} as user {user}"
            try:
                with actor.calls(what, top, user, (errno.EACCES, *expected)) as directory:
                    content = directory.read(path)
            except PermissionError:
                self.denials.append(path)
            else:
                step = actor.worker.recent[-1]
                step.result = label_of(content)
                detail = f"user {user} has read {path}{where}, which is private to user {file.user}"
                raise ViolationError(
                    PRIVATE, detail, [*file.history.steps(step.began_s), step], [FILES / file.path]
                )

    def _new(self, actor: MixedActor, directory: str, user: int) -> OwnFile:
        file = OwnFile(f"{directory}/file-{next(self._numbers)}", user, b"")
        self.all.append(file)
        return file

    def _content(self, actor: MixedActor) -> bytes:
        return content_of(f"data {next(self._numbers)}", any_size(actor.rng))

    def _write(self, actor: MixedActor, file: OwnFile) -> None:
        """Create the file, or overwrite it in place."""
        (place, name) = file.place
        content = self._content(actor)
        what = f"write {label_of(content)} to {file.path} as user {file.user}"
        delivery = actor.plan(what, len(content))
        file.history.states.append(ChangeResult(delivery, content, is_atomic=False))
        with actor.change(delivery, place, file.user) as directory:
            directory.write(name, content, None if file.content else file.mode)
        file.content = content

    def _overwrite(self, actor: MixedActor, file: OwnFile) -> None:
        self._write(actor, file)
        self._live[actor].append(file)
