"""Unpacks source distributions, and compares trees."""

import hashlib
import os
import stat
import tarfile
import tempfile
from pathlib import Path

from tidefs.tests.campaign.steps import CampaignError, run


def unpack(tarball: Path, into: Path) -> Path:
    """Unpack with `tar -x` (as root: with owners, modes and times); return the top directory."""
    run("tar", "-xf", tarball, "-C", into)
    return into / top_of(tarball)


def top_of(tarball: Path) -> str:
    """The top-level directory of a source distribution."""
    with tarfile.open(tarball) as archive:
        return archive.getnames()[0].split("/")[0]


def local_copy(tarball: Path) -> Path:
    """Unpack the archive on the local disk."""
    return unpack(tarball, Path(tempfile.mkdtemp(prefix="tidefs-local.")))


def manifest(top: Path, leave_out: frozenset[str] = frozenset()) -> dict[str, tuple[object, ...]]:
    """Each path below ``top`` with kind, mode, owner, time, link count, and content or target."""
    found: dict[str, tuple[object, ...]] = {}
    for directory, directories, files in os.walk(top):
        directories[:] = sorted(name for name in directories if name not in leave_out)
        for name in sorted(directories + files):
            path = os.path.join(directory, name)
            seen = os.lstat(path)
            content: object = None
            if stat.S_ISREG(seen.st_mode):
                with open(path, "rb") as handle:
                    content = hashlib.file_digest(handle, "sha256").hexdigest()
            elif stat.S_ISLNK(seen.st_mode):
                content = os.readlink(path)
            links = seen.st_nlink if not stat.S_ISDIR(seen.st_mode) else None
            when = seen.st_mtime_ns
            found[os.path.relpath(path, top)] = (
                stat.S_IFMT(seen.st_mode),
                stat.S_IMODE(seen.st_mode),
                seen.st_uid,
                seen.st_gid,
                when,
                links,
                content,
            )
    return found


def compare(here: Path, there: Path) -> int:
    """Compare two trees; return the entry count, or raise CampaignError with the differences."""
    left, right = manifest(here), manifest(there)
    if left == right:
        return len(left)
    wrong = [
        f"{path}: {left.get(path)} / {right.get(path)}"
        for path in sorted(left.keys() | right.keys())
        if left.get(path) != right.get(path)
    ]
    raise CampaignError(f"{len(wrong)} entries differ, such as\n" + "\n".join(wrong[:10]))
