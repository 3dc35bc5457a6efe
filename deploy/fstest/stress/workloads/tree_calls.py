"""Chooses, describes and makes the calls that ``tree_model`` predicts."""

import errno
import os
import random
import stat
from collections.abc import Callable, Collection
from pathlib import Path

from .....fs.linux import rename_exchange, rename_noreplace
from .tree_model import (
    DIRECTORY_MODE,
    FILE_MODE,
    ModelEntry,
    Names,
    NodeKind,
    TreeCall,
    TreeState,
    target_of,
)

XATTR = "user.stress"
NAMES = (*"abcdefgh", "with space", "-é\n*", "n" * 255, os.fsdecode(b"\xff\xfe"))
NAME_SHOWN = 12
ENTRIES_MAX = 24
PARENT_DEPTH_MAX = 3
ADDING = {"create": 6, "create_exclusive": 6, "mkdir": 9, "symlink": 4}
NAMING = {"link": 6, "rename": 16, "rename_noreplace": 4, "rename_exchange": 4}
REMOVING = {"unlink": 9, "rmdir": 6}
SETTING = {"chmod": 4, "utimens": 4, "truncate": 5, "setxattr": 3, "removexattr": 2}
"""The relative frequency of each call."""


def _create(path: Path, flags: int) -> None:
    os.close(os.open(path, os.O_CREAT | os.O_WRONLY | flags, FILE_MODE))


_CALLS: dict[str, Callable[[Path, Path, int], None]] = {
    "create": lambda path, _, __: _create(path, 0),
    "create_exclusive": lambda path, _, __: _create(path, os.O_EXCL),
    "mkdir": lambda path, _, __: os.mkdir(path, DIRECTORY_MODE),
    "symlink": lambda path, _, number: os.symlink(target_of(number), path),
    "link": lambda path, other, _: os.link(path, other, follow_symlinks=False),
    "rename": lambda path, other, _: os.rename(path, other),
    "rename_noreplace": lambda path, other, _: rename_noreplace(path, other),
    "rename_exchange": lambda path, other, _: rename_exchange(path, other),
    "unlink": lambda path, _, __: os.unlink(path),
    "rmdir": lambda path, _, __: os.rmdir(path),
    "chmod": lambda path, _, number: os.chmod(path, number),
    "utimens": lambda path, _, number: os.utime(path, (number, number)),
    "truncate": lambda path, _, number: os.truncate(path, number),
    "setxattr": lambda path, _, number: os.setxattr(path, XATTR, b"%d" % number),
    "removexattr": lambda path, _, __: os.removexattr(path, XATTR),
}


def perform(top: Path, call: TreeCall) -> None:
    """Make the call in the tree below ``top``."""
    _CALLS[call.verb](top.joinpath(*call.path), top.joinpath(*call.other), call.number)


def unsupported_verbs(top: Path) -> set[str]:
    """Try the calls that some file systems lack, in the empty directory ``top``."""
    first = ("one",)
    second = ("two",)
    lacking = set()
    perform(top, TreeCall("create", first))
    for call in (
        TreeCall("setxattr", first),
        TreeCall("removexattr", first),
        TreeCall("rename_noreplace", first, second),
        TreeCall("create", first),
        TreeCall("create", second),
        TreeCall("rename_exchange", first, second),
        TreeCall("link", first, ("three",)),
        TreeCall("symlink", ("four",)),
    ):
        try:
            perform(top, call)
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS, errno.EPERM):
                raise
            lacking.add(call.verb)
    for name in os.listdir(top):
        os.unlink(top / name)
    return lacking


def choose(tree: TreeState, rng: random.Random, omitted: Collection[str]) -> TreeCall:
    """A random call, which usually succeeds."""
    growing = ADDING if len(tree.names) < ENTRIES_MAX else {}
    weights = growing | NAMING | REMOVING | SETTING
    verbs = [verb for verb in weights if verb not in omitted]
    verb = rng.choices(verbs, [weights[verb] for verb in verbs])[0]
    path = _choose_path(tree, rng, 0.1 if verb in ADDING else 0.9)
    if verb in NAMING:
        return TreeCall(verb, path, _choose_path(tree, rng, 0.9 if "exchange" in verb else 0.3))
    if verb == "chmod":
        return TreeCall(verb, path, number=0o700 | rng.randrange(0o100))
    has_number = verb in ("symlink", "utimens", "truncate", "setxattr")
    return TreeCall(verb, path, number=rng.randint(1, 999) if has_number else 0)


def _choose_path(tree: TreeState, rng: random.Random, existing_share: float) -> Names:
    if tree.names and rng.random() < existing_share:
        return rng.choice([*tree.names])
    any_kind = rng.random() < 0.05
    parents = [
        path
        for path in [(), *tree.names]
        if len(path) <= PARENT_DEPTH_MAX and (any_kind or tree.kind(path) == NodeKind.DIRECTORY)
    ]
    return (*rng.choice(parents), rng.choice(NAMES))


def look_at(path: Path, *, with_xattr: bool) -> ModelEntry:
    """What a name shows."""
    found = path.lstat()
    if stat.S_ISLNK(found.st_mode):
        return ModelEntry(NodeKind.SYMLINK, links=found.st_nlink, target=os.readlink(path))
    mode = found.st_mode & 0o777
    xattr = os.getxattr(path, XATTR) if with_xattr and XATTR in os.listxattr(path) else None
    if stat.S_ISDIR(found.st_mode):
        return ModelEntry(NodeKind.DIRECTORY, mode, xattr=xattr)
    return ModelEntry(
        NodeKind.FILE, mode, found.st_size, found.st_nlink, int(found.st_mtime), xattr=xattr
    )


def scan(top: Path, below: Names = (), *, with_xattr: bool) -> dict[Names, ModelEntry]:
    """What every name of a tree shows."""
    found = {}
    for name in os.listdir(top.joinpath(*below)):
        path = (*below, name)
        found[path] = look_at(top.joinpath(*path), with_xattr=with_xattr)
        if found[path].kind == NodeKind.DIRECTORY:
            found |= scan(top, path, with_xattr=with_xattr)
    return found


def show_path(path: Names) -> str:
    """A path on one line, with long names shortened."""
    short = (name if len(name) <= NAME_SHOWN else f"{name[:3]}..." for name in path)
    return "/".join(name if name.isalnum() else repr(name) for name in short)


def show_call(top: str, call: TreeCall) -> str:
    """A call in words."""
    words = [call.verb.replace("_", " "), f"{top}/{show_path(call.path)}"]
    if call.other:
        words += ["to", f"{top}/{show_path(call.other)}"]
    if call.number:
        words += ["to", f"{call.number:o}" if call.verb == "chmod" else f"{call.number}"]
    return " ".join(words)


def show_entry(entry: ModelEntry | None) -> str:
    """An entry in words."""
    if entry is None:
        return "missing"
    attributes = {
        "mode": f"{entry.mode:o}" if entry.mode else "",
        "size": entry.size,
        "links": entry.links,
        "mtime": entry.mtime_s,
        "target": entry.target,
        XATTR: entry.xattr and entry.xattr.decode(errors="replace"),
    }
    shown = ", ".join(f"{name} {value}" for name, value in attributes.items() if value)
    return f"a {entry.kind} ({shown})"
