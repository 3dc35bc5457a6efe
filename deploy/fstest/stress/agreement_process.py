"""The process that checks, after a round, that all mounts show the same tree."""

import errno
import os
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import xxhash
from msgspec.structs import replace

from ..testbed.time_source import now_s
from . import channel
from .checkers.exposure import STALE_MAX_S
from .model import MOUNTS, Check, Setting, StressMount, Verdict, WorkloadStep

AGREE = "all mounts show the same tree at the end"
READABLE = "the tree is readable at the end"
"""All that can be checked with one mount."""
RETRY_S = 1.0
PIECE_BYTES = 1 << 20
MISSING = "no such entry"


def describe(path: Path) -> str:
    """The type, attributes and contents of one entry, or the error of reading it."""
    try:
        found = path.lstat()
        common = f"{stat.filemode(found.st_mode)} {found.st_uid}:{found.st_gid}"
        if stat.S_ISLNK(found.st_mode):
            return f"{common} -> {os.readlink(path)}"
        if not stat.S_ISREG(found.st_mode):
            return common
        common = f"{common}, {found.st_nlink} links, {found.st_size} bytes"
        return f"{common}, digest {_digest(path)}"
    except OSError as error:
        return MISSING if error.errno == errno.ENOENT else f"error: {error.strerror}"


def _digest(path: Path) -> str:
    digest = xxhash.xxh3_64()
    try:
        with path.open("rb", buffering=0) as file:
            while piece := file.read(PIECE_BYTES):
                digest.update(piece)
    except PermissionError:
        return "not readable"
    return digest.hexdigest()


def manifest(top: Path) -> dict[str, str]:
    """Describe every entry below ``top``, by its relative path."""
    found = {}

    def unlisted(error: OSError) -> None:
        if not isinstance(error, PermissionError):
            found[os.path.relpath(error.filename, top) + "/"] = f"error: {error.strerror}"

    for directory, directories, files in os.walk(top, onerror=unlisted):
        for name in (*directories, *files):
            path = Path(directory, name)
            found[str(path.relative_to(top))] = describe(path)
    return found


def check(setting: Setting) -> Check:
    """Compare the mounts. Mode ``nfs`` may show old names and attributes for a limited time."""
    mounts = [*setting.mounts, *([setting.laptop] if setting.laptop else [])]
    tops = [Path(mount.point, setting.directory) for mount in mounts]
    is_cached = "nfs" in (setting.plan.mode, setting.plan.guarantees)
    deadline_s = now_s() + STALE_MAX_S * is_cached
    while True:
        began_s = now_s()
        with ThreadPoolExecutor(len(tops)) as pool:
            trees = [*pool.map(manifest, tops)]
        paths = sorted({path for tree in trees for path in tree})
        wrong = [path for path in paths if _is_wrong([tree.get(path, MISSING) for tree in trees])]
        if not wrong:
            guarantee = AGREE if len(mounts) > 1 else READABLE
            return Check(MOUNTS, guarantee, Verdict.PASSED, len(paths))
        if began_s >= deadline_s:
            path = os.path.join(setting.directory, wrong[0])
            return replace(_violation(mounts, trees, wrong, began_s), paths=(path,))
        threading.Event().wait(RETRY_S)


def _is_wrong(descriptions: list[str]) -> bool:
    return len(set(descriptions)) > 1 or descriptions[0].startswith("error")


def _violation(
    mounts: list[StressMount], trees: list[dict[str, str]], wrong: list[str], began_s: float
) -> Check:
    path = wrong[0]
    ended_s = now_s()
    steps = tuple(
        WorkloadStep(mount.name, f"read {path}", began_s, ended_s, tree.get(path, MISSING))
        for mount, tree in zip(mounts, trees, strict=True)
    )
    others = f" (and {len(wrong) - 1} other entries)" if len(wrong) > 1 else ""
    guarantee = AGREE
    defect = "differs between the mounts or cannot be read"
    if len(mounts) == 1:
        guarantee = READABLE
        defect = "cannot be read"
    return Check(MOUNTS, guarantee, Verdict.VIOLATED, len(wrong), f"{path} {defect}{others}", steps)


if __name__ == "__main__":
    channel.conclude([check(channel.receive_setting())])
