"""Finds the commits that only one version of a directory has, and the commands that save them.

A Git commit counts if a reference, the HEAD of any worktree, or a reflog reaches it. Stashes are
entries of a reflog. The objects of Git LFS and the shelves of Mercurial count like commits.
Subversion has its commits on its server.
"""

import filecmp
import os
import re
import shlex
import struct
import subprocess
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from ....client.coda.disconnected.control_directories import BARE_ENTRIES
from ....fs import local_paths

_LFS_OBJECTS = "lfs/objects"
"""Each file there is named by its digest (the specification of Git LFS)."""
_REFERENCES = ("refs/", "packed-refs", "HEAD")
"""The beginnings of the paths of references and their conflict copies (gitrepository-layout(5))."""
_OBJECT_ID = re.compile(rb"^\^?([0-9a-f]{40,64})\b", re.MULTILINE)
_SHELVES = "shelved"
_REVISION = struct.Struct(">8xI20x20s12x")
"""The stored length and the node of an entry in an index of version 1 (hg help
internals.revlogs)."""
_REVLOG_HEADER = struct.Struct(">HH")
_INLINE = 1


class UncheckedError(Exception):
    """A repository cannot be examined. The text gives the reason."""


class Loss(NamedTuple):
    """``commands`` copy what only ``repository`` has into the other version; empty: that version
    has no place for it."""

    repository: Path
    commands: list[str]


def losses(doomed: Path, entries: Collection[Path], kept: Path) -> list[Loss]:
    """What would be lost with ``doomed``, which has these entries, if ``kept`` remains. Raises
    OSError and UncheckedError."""
    if len(entries) == 1:
        return [*_losses_of_reference(doomed)]
    present = {*entries}
    found: list[Loss] = []
    whole: list[Path] = []
    for path in sorted(present):
        is_git = all(path / os.fsdecode(name) in present for name in BARE_ENTRIES)
        is_mercurial = path.name == ".hg" and path / "requires" in present
        if not (is_git or is_mercurial) or any(map(path.is_relative_to, whole)):
            continue
        other = kept / path.relative_to(doomed)
        files = [entry for entry in present if entry.is_relative_to(path) and _is_file(entry)]
        commands = [*(_save_git if is_git else _save_mercurial)(path, files, other)]
        if commands and not _is_repository(other):
            whole.append(path)
            is_free = local_paths.is_directory(kept) and not local_paths.exists(
                other, follow_symlinks=False
            )
            commands = [_copy(path, other)] if is_free else []
        elif not commands:
            continue
        found.append(Loss(path, commands))
    return found


def _is_file(path: Path) -> bool:
    return local_paths.is_file(path) and not local_paths.is_symlink(path)


def _is_repository(path: Path) -> bool:
    names = ["requires"] if path.name == ".hg" else map(os.fsdecode, BARE_ENTRIES)
    return all(local_paths.exists(path / name) for name in names)


def _words(*words: object) -> str:
    return shlex.join(map(str, words))


def _copy(source: Path, target: Path) -> str:
    """Merges directories, and replaces no file."""
    return f"{_words('mkdir', '-p', target.parent)} && {_words('cp', '-anT', source, target)}"


# --- Git


def _save_git(repository: Path, files: list[Path], other: Path) -> Iterator[str]:
    large = {file for file in files if file.is_relative_to(repository / _LFS_OBJECTS)}
    # Git skips a reference whose file or commit it cannot read, as on a mount that is offline.
    for file in {*files} - large:
        file.open("rb").close()
    tips = _git(repository, "rev-list", "--ignore-missing", "--no-walk", "--all", "--reflog")
    if lost := _unreached(other, tips) if _is_repository(other) else tips:
        specs = [f"{commit}:{_saved_name(commit)}" for commit in _newest(repository, lost)]
        options = ["--no-tags", "--no-recurse-submodules", "--update-shallow"]
        options.append("--upload-pack=git --work-tree=. upload-pack")  # see ``_git``
        program = "git", f"--git-dir={other}", "--work-tree=."
        yield _words(*program, "fetch", *options, repository, *specs)
    if any(not _has_same_size(file, other / file.relative_to(repository)) for file in large):
        yield _copy(repository / _LFS_OBJECTS, other / _LFS_OBJECTS)


def _losses_of_reference(file: Path) -> Iterator[Loss]:
    """Where a repository has merged file by file, a conflict can be that of a reference."""
    for repository in file.parents:
        is_named_so = str(file.relative_to(repository)).startswith(_REFERENCES)
        if is_named_so and _is_repository(repository) and _is_file(file):
            others = {*repository.glob("refs/**/*"), *repository.glob("packed-refs*")} - {file}
            held = [f"^{commit}" for other in filter(_is_file, others) for commit in _ids_in(other)]
            commits = _ids_in(file)
            listing = "rev-list", "--ignore-missing", "--stdin"
            if lost := {*_git(repository, *listing, given=[*commits, *held])} & {*commits}:
                program = "git", f"--git-dir={repository}", "update-ref"
                yield Loss(repository, [_words(*program, _saved_name(one), one) for one in lost])


def _ids_in(file: Path) -> list[str]:
    return [commit.decode() for commit in _OBJECT_ID.findall(file.read_bytes())]


def _saved_name(commit: str) -> str:
    return f"refs/saved/{commit[:12]}"


def _has_same_size(file: Path, other: Path) -> bool:
    return _is_file(other) and other.stat().st_size == file.stat().st_size


def _unreached(repository: Path, commits: list[str]) -> list[str]:
    """The commits that a repository lacks, or that its next garbage collection may delete."""
    listing = "rev-list", "--ignore-missing", "--stdin"
    stored = {*_git(repository, *listing, "--no-walk", given=commits)}
    dangling = {*_git(repository, *listing, "--not", "--all", "--reflog", given=stored)}
    return [commit for commit in commits if commit not in stored or commit in dangling]


def _newest(repository: Path, commits: list[str]) -> list[str]:
    """Omit the ancestors of the others, if the history is complete enough to find them."""
    try:
        return _git(repository, "merge-base", "--independent", *commits)
    except UncheckedError:
        return commits


def _git(repository: Path, *arguments: str, given: Iterable[str] = ()) -> list[str]:
    """The words that a command prints. ``given``: the lines of its input."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    # git(1). Without a protocol, a partial clone runs no program that its configuration names.
    environment |= {
        "GIT_ALLOW_PROTOCOL": "",
        "GIT_NO_LAZY_FETCH": "1",
        "GIT_NO_REPLACE_OBJECTS": "1",
        "GIT_REF_PARANOIA": "0",
    }
    # The core.worktree of a submodule is relative, and leads nowhere from a copy (git-config(1)).
    words = ["git", f"--git-dir={repository}", f"--work-tree={repository}"]
    try:
        done = subprocess.run(
            [*words, *arguments],
            input="".join(f"{revision}\n" for revision in given),
            env=environment,
            capture_output=True,
            errors="backslashreplace",
            check=False,
        )
    except FileNotFoundError:
        raise UncheckedError(f"{repository} needs git, which is not installed") from None
    if done.returncode:
        raise UncheckedError(f"git fails in {repository}: {' '.join(done.stderr.split())}")
    return done.stdout.split()


# --- Mercurial


def _save_mercurial(repository: Path, files: list[Path], other: Path) -> Iterator[str]:
    if _nodes(repository) - (_nodes(other) if _is_repository(other) else set()):
        yield _words("hg", "-R", other.parent, "pull", "--force", repository.parent)
    for file in sorted(files):
        if file.parent == repository / _SHELVES:
            names = (other / _SHELVES).glob(f"*{file.suffix}")
            if not any(filecmp.cmp(file, name, shallow=False) for name in names):
                wrapper = repository.parent.name
                yield _copy(file, other / _SHELVES / f"{wrapper}-{file.name}")


def _nodes(repository: Path) -> set[bytes]:
    """The ids of all changesets. The program would write its caches into the repository."""
    index = repository / "store" / "00changelog.i"
    if not local_paths.is_directory(index.parent):
        index = repository / index.name
    try:
        data = index.read_bytes()
    except FileNotFoundError:
        return set()
    nodes = set()
    offset = 0
    try:
        while offset < len(data):
            flags, version = _REVLOG_HEADER.unpack_from(data)
            if version != 1:
                raise UncheckedError(f"{index} has the unknown format {version}")
            length, node = _REVISION.unpack_from(data, offset)
            nodes.add(node)
            offset += _REVISION.size + (length if flags & _INLINE else 0)
    except struct.error:
        raise UncheckedError(f"{index} is damaged") from None
    return nodes
