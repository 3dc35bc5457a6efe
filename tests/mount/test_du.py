"""``tidefs du`` on a real mount."""

import json
import os
import subprocess

import pytest

pytestmark = pytest.mark.mount


def du(path):
    return int(subprocess.check_output(["du", "-s", "-B1", path]).split()[0])


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_sizes_match_du_at_once_and_unmeasurable_paths_are_explained(embedded, mode):
    embedded.up("--chunkservers", 1)
    top = embedded.mount("mnt", "--mode", mode) / "top"
    for name in ("a", "b"):
        (top / name / "deep").mkdir(parents=True)
        for size in (0, 1, 513, 20_000):
            (top / name / "deep" / str(size)).write_bytes(b"x" * size)
    os.link(top / "a" / "deep" / "513", top / "a" / "link")
    (top / "b" / "arrow").symlink_to("deep")
    with open(top / "b" / "open", "wb", buffering=0) as unsent:
        assert os.getxattr(top, "user.tidefs.rfiles") == b"10"
        unsent.write(b"x" * 100_000)
        assert int(os.getxattr(top, "user.tidefs.rsize")) == 2 * 20_514 + 4 + 100_000
    assert os.listxattr(top) == []

    rows = json.loads(embedded.call("du", "--json", "-d", 1, top).stdout)["paths"]
    assert [(row["path"], row["occupied_bytes"], row["directories"]) for row in rows] == [
        (str(path), du(path), directories)
        for path, directories in ((top, 4), (top / "a", 1), (top / "b", 1))
    ]

    embedded.call("snapshot", "create", top, "one")
    others = (top / ".snapshots" / "one", top / "missing", embedded.directory)
    done = embedded.call("du", *others, top / "a", top / "b" / "open", check=False)
    assert done.returncode == 1
    assert [line.split()[:6] for line in done.stdout.splitlines()[1:]] == [
        ["22", "KiB", "20", "KiB", "4", "1"],
        ["98", "KiB", "98", "KiB", "1", "0"],
    ]
    reasons = ("snapshots have no recursive sizes", "No such file", "not in a TideFS mount")
    for line, reason in zip(done.stderr.splitlines(), reasons, strict=True):
        assert reason in line
