"""What a clone does and refuses."""

import os
import stat
from hashlib import sha256
from typing import NamedTuple

from ....fs.errors import Code
from ....fs.escapes import on_one_line
from ....fs.messages.clones import UNFINISHED
from ....fs.permissions import SUPERUSER, User
from ....fs.snapshot_inodes import NAME
from ...terminal.console import shell_word
from ...terminal.exits import Exit, Failure
from ..snapshots.requests import some


def unfinished_name(*identity: object) -> bytes:
    """The same name for every run with this identity, so that a rerun finds what is left."""
    return UNFINISHED + sha256(ascii(identity).encode()).hexdigest()[:16].encode()


def may_clone(user: User, mode: int, uid: int, gid: int) -> bool:
    """Whether the user can read an inode of this ``st_mode``, and create one with its owner."""
    if user.uid == SUPERUSER:
        return True
    needed = {stat.S_IFREG: stat.S_IRUSR, stat.S_IFDIR: stat.S_IRUSR | stat.S_IXUSR}
    wanted = needed.get(stat.S_IFMT(mode), 0)
    is_device = stat.S_ISCHR(mode) or stat.S_ISBLK(mode)
    return uid == user.uid and gid in user.groups and mode & wanted == wanted and not is_device


class CloneOrder(NamedTuple):
    """A clone, with the paths that the user has given. ``snapshot``: None for the live source."""

    source: str
    snapshot: str | None
    target: str

    def exists(self) -> Failure:
        message = f"{self.target} exists: a clone needs a new name, so choose another one"
        return Failure(Exit.FAILURE, message, code=Code.EXISTS)

    def inside(self) -> Failure:
        cause = f"{self.target} is inside {self.source}, whose clone would contain itself"
        return Failure(
            Exit.FAILURE,
            f"{cause}: choose a target outside it, or create a snapshot and clone"
            f" {shell_word(self.source)}@SNAPSHOT",
            code=Code.INVALID,
            in_python=f"{cause}: choose a target outside it, or pass a snapshot",
        )

    def may_not_snapshot(self) -> Failure:
        return Failure(
            Exit.MISSING_PREREQUISITE,
            f"{self.source} belongs to another user, so you may not create the snapshot that a"
            " clone needs: ask root to clone it, or copy it with `cp -r`",
            code=Code.NOT_PERMITTED,
        )

    def may_not_clone(self, paths: list[str]) -> Failure:
        """``paths`` begin at the source."""
        names = some([os.path.join(self.source, path).removesuffix("/") or "/" for path in paths])
        snapshot = os.path.join(self.source, os.fsdecode(NAME), self.snapshot or "SNAPSHOT")
        first = "" if self.snapshot else "create a snapshot with `tidefs snapshot create`, and "
        return Failure(
            Exit.MISSING_PREREQUISITE,
            "a clone preserves owners, and these files belong to other users or groups, are"
            f" unreadable, or are devices: {names}. Nothing was cloned: ask root to clone it, or"
            f" {first}copy what you may read with"
            f" `cp -r {shell_word(snapshot)} {shell_word(self.target)}`, which shares data too",
            code=Code.NOT_PERMITTED,
        )

    def in_the_way(self, name: str) -> Failure:
        path = on_one_line(os.path.join(os.path.dirname(self.target), name))
        message = f"the clone needs the name {path}, which is not a clone of yours: rename that"
        return Failure(Exit.FAILURE, message, code=Code.IN_USE)

    def snapshot_removed(self) -> Failure:
        return Failure(
            Exit.FAILURE,
            f"the snapshot of {self.source} was removed meanwhile, so {self.target} was not"
            " created: clone the directory again, or another snapshot",
            code=Code.NO_ENTRY,
        )

    def over_quota(self, detail: str) -> Failure:
        return Failure(
            Exit.MISSING_PREREQUISITE,
            f"{self.target} was not created: {detail}. Quotas count shared data in full: delete"
            " files, or have the quota raised",
            code=Code.OVER_QUOTA,
        )

    def confined(self, mode: int) -> str:
        return f"{self.target} gets mode {mode:o}, because {self.source} is in a private directory"

    def waiting(self) -> str:
        return f"waiting for another clone to {self.target} to end, or its session to expire ..."

    def left_behind(self, cause: object) -> str:
        return (
            f"warning: the unfinished clone beside {self.target} could not be removed ({cause}):"
            " the next clone to that target removes it"
        )
