"""Real programs need as few requests on a personal or shared machine as on a trusted one."""

import json
import os
import re
import subprocess
import tarfile
from collections import Counter
from io import BytesIO

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.mount.limited_laptop import USER

pytestmark = [pytest.mark.mount, pytest.mark.full, pytest.mark.requires("root", programs=["git"])]

DIRECTORIES, FILES, ATTEMPTS = 10, 30, 4
KINDS = {"trusted": ["--trusted"], "personal": ["--user", "tide-ann"], "shared": ["--shared"]}
GIT = "git -c user.name=a -c user.email=a@example.org -c gc.auto=0"
TIMED = {"KeepAlive", "ListPeople", "Reintegrate", "Compound", "GetSpace"}
"""Their number grows with the time that a program takes."""


def archive():
    packed = BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as out:
        for number in range(DIRECTORIES * FILES):
            entry = tarfile.TarInfo(f"d{number // FILES}/f{number}")
            entry.size, entry.uid, entry.gid = 100 if number % 4 else 30_000, 12_345, 12_345
            out.addfile(entry, BytesIO(os.urandom(entry.size)))
    return packed.getvalue()


def requests_of(script, directory, uid, data=b""):
    def so_far():
        subprocess.run(["sync", directory], check=True)
        return Counter(json.loads(os.getxattr(directory, STATS_XATTR))["round_trips"])

    before = so_far()
    who = {"user": uid, "group": uid, "extra_groups": [], "env": {"PATH": os.environ["PATH"]}}
    subprocess.run(["sh", "-ec", script], cwd=directory, input=data, check=True, **who)
    return so_far() - before


def test_tar_and_git_status_keep_write_back(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("user", "add", embedded.directory, "tide-ann", "--groups", "tide-lab:4400")
    office, data, found = embedded.mount(), archive(), {}
    for kind, options in KINDS.items():
        (office / kind).mkdir()
        os.chown(office / kind, 0, USER.pw_gid if kind == "shared" else 4_400)
        (office / kind).chmod(0o2770)
        laptop = Laptop(embedded.directory.parent, kind)
        said = embedded.call("access", "add", embedded.directory, kind, *options).stdout
        laptop.mount(None, re.search(r"tidefs mount (\S+)", said)[1])
        top, uid = laptop.point / kind, USER.pw_uid if kind == "shared" else 0
        found[kind] = [requests_of("mkdir tree; tar --no-same-owner -xC tree", top, uid, data)]
        if not uid:  # git needs the absolute path, which only root can reach here
            tree = top / "tree"
            requests_of(f"git init -q; git add d0; {GIT} commit -qm a; git status", tree, uid)
            statuses = [requests_of("git status -s", tree, uid) for _ in range(ATTEMPTS)]
            found[kind].append(min(statuses, key=Counter.total))
        assert (office / kind / "tree" / "d9" / "f296").stat().st_size == 30_000
    for kind in ("personal", "shared"):
        for limited, trusted in zip(found[kind], found["trusted"], strict=False):
            assert limited.total() < DIRECTORIES * FILES, (kind, limited)
            assert untimed(limited) <= 1.1 * untimed(trusted), (kind, limited, trusted)


def untimed(requests):
    return sum(count for name, count in requests.items() if name not in TIMED)
