"""Programs that copy permissions and extended attributes keep write-back."""

import json
import os
import shlex
import subprocess
import sys

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR

pytestmark = [pytest.mark.mount, pytest.mark.requires(programs=["rsync", "setfacl"])]

FILES, REQUESTS_MAX = 100, 30
COPYTREE = "import shutil, sys; shutil.copytree(*sys.argv[1:])"
PROGRAMS = {
    "cp": 'cp -a tree "$1"',
    "rsync": 'rsync -aAX tree/ "$1"',
    "tar": 'mkdir "$1"; tar --xattrs --acls -cC tree . | tar --xattrs --acls -xC "$1"',
    "copytree": f'{shlex.quote(sys.executable)} -c "{COPYTREE}" tree "$1"',
    "mv": 'mv tree "$1"',
}


def requests(directory):
    """The number of requests so far, once the buffered changes are sent."""
    subprocess.run(["sync", directory], check=True)
    return json.loads(os.getxattr(directory, STATS_XATTR))["round_trips"]


def contents(tree):
    return {
        path.name: (
            path.read_bytes(),
            path.stat().st_mode,
            {name: os.getxattr(path, name) for name in os.listxattr(path)},
        )
        for path in tree.iterdir()
    }


@pytest.mark.parametrize("kind", ["plain", "with attributes", "below a default ACL"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_100_small_files_take_few_requests(standing, tmp_path, program, kind):
    here, there = standing.pair()
    files = [tmp_path / "tree" / str(number) for number in range(FILES)]
    files[0].parent.mkdir()
    for file in files:
        file.write_text(file.name)
    if kind == "with attributes":
        subprocess.run(["setfacl", "-m", "u:7:r", *files], check=True)
        for file in files:
            os.setxattr(file, "user.origin", file.name.encode())
    expected = contents(tmp_path / "tree")
    if kind == "below a default ACL":
        subprocess.run(["setfacl", "-m", "d:g:100:rwx", here], check=True)
    before = requests(here)
    subprocess.run(["sh", "-ec", PROGRAMS[program], "-", here / "copy"], cwd=tmp_path, check=True)
    sent = {name: count - before.get(name, 0) for name, count in requests(here).items()}
    assert sum(sent.values()) <= REQUESTS_MAX, sent
    assert contents(there / "copy") == contents(here / "copy")
    if kind != "below a default ACL" or program != "copytree":  # it removes no inherited ACL
        assert contents(there / "copy") == expected
