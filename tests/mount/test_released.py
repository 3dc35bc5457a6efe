"""What an earlier release stored opens whole.

``tests/released/COMMIT.tar.xz`` is the folder of a cluster as that commit left it, beside
``expected.json``: what its mount showed. Archives are added when a format changes, never edited.
"""

import hashlib
import json
import os
import stat
import tarfile
from pathlib import Path

import pytest
from tidefs.tests.conftest import LiveCluster
from tidefs.tests.mount.drivers import needs_fuse

pytestmark = [pytest.mark.mount, needs_fuse]

# Python 3.11.2, which Debian 12 has, knows no filters (tarfile, "Extraction filters").
AS_DATA = {"filter": "data"} if hasattr(tarfile, "data_filter") else {}

RELEASED = sorted((Path(__file__).parents[1] / "released").glob("*.tar.xz"))


def shown(root):
    """Every path below ``root``, with all that a program can learn of it."""
    found = {}
    for folder, folders, files in os.walk(root):
        for name in [*folders, *files]:
            path = Path(folder, name)
            found[str(path.relative_to(root))] = described(path)
    return found


def described(path):
    """As ``expected.json`` has it: links are counted for files only."""
    status = path.lstat()
    facts = {
        "mode": status.st_mode,
        "uid": status.st_uid,
        "gid": status.st_gid,
        "links": status.st_nlink if stat.S_ISREG(status.st_mode) else 0,
        "mtime_ns": status.st_mtime_ns,
    }
    if stat.S_ISLNK(status.st_mode):
        return facts | {"target": os.readlink(path)}
    facts["xattrs"] = {name: os.getxattr(path, name).hex() for name in os.listxattr(path)}
    if stat.S_ISREG(status.st_mode):
        facts |= {
            "size": status.st_size,
            "sha256": hashlib.sha256(path.read_bytes()).hexdigest(),
        }
    return facts


@pytest.mark.parametrize("archive", RELEASED, ids=lambda path: path.name.split(".")[0])
def test_a_folder_of_an_earlier_release_opens_whole(archive, stage, wait_until):
    with tarfile.open(archive) as packed:
        packed.extractall(stage, **AS_DATA)
    expected = json.loads((stage / "expected.json").read_text())["files"]
    cluster = LiveCluster(stage / "cluster")
    cluster.up()

    mount = cluster.mount()
    assert shown(mount) == expected
    cluster.call("snapshot", "create", mount, "before")

    (mount / "a" / "f70000").write_bytes(b"changed" * 10_000)
    (mount / "日本" / "new").write_bytes(b"new" * 10_000)
    (mount / "a" / "f1").unlink()
    cluster.umount(mount)
    cluster.down()
    cluster.up()
    mount = cluster.mount()
    after = shown(mount)
    assert after.keys() == expected.keys() - {"a/f1"} | {"日本/new"}
    assert after["a/f70000"]["size"] == 70_000
    # A snapshot ends where another volume begins.
    within = {path: facts for path, facts in expected.items() if "projects/" not in path}
    assert shown(mount / ".snapshots" / "before") == within

    (mount / "日本" / "new").unlink()
    wait_until(lambda: [*mount.glob(".trash/*/日本/new")])
    (found,) = mount.glob(".trash/*/日本/new")
    assert found.read_bytes() == b"new" * 10_000
