"""The source of earlier releases, for tests of upgrades: ``source/COMMIT.tar.xz``.

    python tests/released/source.py COMMIT

creates such an archive from the history of this repository. The archive contains the product
without docstrings.
"""

import ast
import io
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

DIRECTORY = Path(__file__).with_suffix("")
UNPACKED = DIRECTORY.parents[2] / ".pytest_cache" / "released"
RELEASES = {"0.1": "a6bf3d9", "0.2": "1ea961c", "0.3": "81a080b9", "0.4": "2a7ae816"}
"""The commit of each earlier release, the oldest first (docs/reference/releases.md)."""
FIRST_RELEASE, LAST_RELEASE = "0.1", "0.4"
REFUSED_RELEASE = "0.3"
"""The newest release whose processes cannot work with this one."""
PRODUCT = ("__init__.py", "chunkserver", "client", "deploy", "fs", "metaserver")

# Python 3.11.2, as in Debian 12, has no extraction filters (tarfile, "Extraction filters").
AS_DATA = {"filter": "data"} if hasattr(tarfile, "data_filter") else {}


def unpack(release):
    """Return the PYTHONPATH of a release. All tests and runs share the directory and its bytecode,
    so a test must not change it."""
    path = UNPACKED / RELEASES[release]
    if not path.exists():
        UNPACKED.mkdir(parents=True, exist_ok=True)
        with (
            tempfile.TemporaryDirectory(dir=UNPACKED) as temporary,
            tarfile.open(DIRECTORY / f"{path.name}.tar.xz") as packed,
        ):
            packed.extractall(new := Path(temporary, "new"), **AS_DATA)
            try:
                new.rename(path)
            except OSError:
                if not path.exists():  # else another worker was faster
                    raise
    return path


def pack(commit):
    """Create the archive of a release."""
    history = ["git", "-C", DIRECTORY.parents[2], "archive", "--prefix=tidefs/", commit, *PRODUCT]
    tree = subprocess.run(history, capture_output=True, check=True).stdout
    DIRECTORY.mkdir(exist_ok=True)
    with (
        tarfile.open(fileobj=io.BytesIO(tree)) as found,
        tarfile.open(DIRECTORY / f"{commit}.tar.xz", "w:xz", preset=9) as packed,
    ):
        for member in found:
            if member.name.endswith(".py"):
                source = without_docstrings(found.extractfile(member).read().decode()).encode()
                member.size = len(source)
                packed.addfile(member, io.BytesIO(source))


def without_docstrings(source):
    """Return the source with each docstring emptied."""
    lines = source.splitlines(keepends=True)
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Expr(value=ast.Constant(value=str())):
                rest = [""] * (node.end_lineno - node.lineno)
                lines[node.lineno - 1 : node.end_lineno] = [" " * node.col_offset + '""\n', *rest]
    return "".join(lines)


if __name__ == "__main__":
    pack(sys.argv[1])
