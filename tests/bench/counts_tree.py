"""The source tree of `counts.py`: an archive or a part of it, and a Git repository for it."""

import os
import random
import tarfile
from collections import defaultdict
from pathlib import Path, PurePosixPath

from tidefs.tests.campaign.steps import run

TOP = "tree"
OWNER = 4242
"""The user and group that own the tree."""

Files = dict[PurePosixPath, list[tarfile.TarInfo]]


class Tree:
    """An archive of the files in ``source``, with about ``entries_max`` entries below TOP."""

    def __init__(self, source: Path, entries_max: int | None, directory: Path) -> None:
        self.archive = directory / "tree.tar"
        self._directory = directory
        (directory / "gitconfig").write_text(
            "[safe]\ndirectory = *\n[user]\nname = bench\nemail = bench@localhost\n[gc]\nauto = 0\n"
        )
        settings = (f"GIT_CONFIG_GLOBAL={directory}/gitconfig", "GIT_CONFIG_NOSYSTEM=1")
        self.git = ("env", *settings, "git")
        with tarfile.open(source) as given, tarfile.open(self.archive, "w") as packed:
            files: Files = defaultdict(list)
            for member in given:
                if member.isfile():
                    files[PurePosixPath(TOP, member.name.lstrip("/")).parent].append(member)
            directories = _choose(files, entries_max)
            members = [_directory_entry(path) for path in directories]
            for path, chosen in directories.items():
                for member in chosen:
                    member.name = str(path / os.path.basename(member.name))
                    members.append(member)
            for member in sorted(members, key=lambda entry: entry.name.split("/")):
                member.uid = member.gid = OWNER
                member.uname = member.gname = ""
                member.pax_headers = {}
                packed.addfile(member, given.extractfile(member) if member.isfile() else None)
        self.entries = len(members)
        self.directories = len(directories)

    def repository(self) -> Path:
        """A packed ``.git`` directory on the local disk, whose only commit has the tree."""
        local = self._directory / TOP
        if not local.exists():
            run("tar", "-xf", self.archive, "-C", self._directory)
            for command in ("init --template=", "add -f .", "commit -m tree", "gc"):
                run(*self.git, *command.split(), cwd=local)
        return local / ".git"


def _choose(files: Files, entries_max: int | None) -> Files:
    """Choose directories at random, with their files and ancestors, so that a part has the shape
    of the whole. The choice is the same in each run."""
    candidates = sorted(files)
    random.Random(0).shuffle(candidates)
    chosen: Files = {}
    entries = 0
    for directory in candidates:
        new = [path for path in (directory, *directory.parents[:-1]) if path not in chosen]
        room = len(files[directory]) if entries_max is None else entries_max - entries - len(new)
        if room > 0 or not chosen:
            chosen.update({path: [] for path in new})
            chosen[directory] = files[directory][: max(room, 1)]
            entries += len(new) + len(chosen[directory])
    return chosen


def _directory_entry(path: PurePosixPath) -> tarfile.TarInfo:
    member = tarfile.TarInfo(str(path))
    member.type, member.mode, member.mtime = tarfile.DIRTYPE, 0o755, 1_700_000_000
    return member
