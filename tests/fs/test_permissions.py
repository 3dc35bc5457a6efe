"""Permission checks agree with those of the kernel."""

import json
import os
import random
import subprocess
import sys

import pytest
from tidefs.fs.acl import ACCESS, AclEntry, Tag, decode, encode, is_minimal, with_mode
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.permissions import READ, SEARCH, WRITE, User, permits

USERS = {1000: (1000,), 1001: (1001, 2000), 1002: (1002, 1000, 2001)}
ASK = """
import json, os, sys
uid, groups, count = json.loads(sys.argv[1])
os.setgroups(groups); os.setgid(groups[0]); os.setuid(uid)
print(json.dumps([[os.access(str(one), bits) for bits in range(1, 8)] for one in range(count)]))
"""


def random_acl(randomness, mode):
    """A random ACL that the kernel accepts."""

    def entry(tag, *number):
        return AclEntry(tag, randomness.randrange(8), *number)

    users = [entry(Tag.USER, uid) for uid in sorted(randomness.sample([*USERS], 2))]
    groups = [entry(Tag.GROUP, gid) for gid in sorted(randomness.sample([1000, 2000, 2001], 2))]
    owners = [entry(Tag.USER_OBJ), entry(Tag.GROUP_OBJ)]
    return with_mode(
        (owners[0], *users, owners[1], *groups, entry(Tag.MASK), entry(Tag.OTHER)), mode
    )


@pytest.mark.requires("users")
def test_directory_permissions_match_the_kernel(tmp_path):
    randomness, made = random.Random(4), []
    tmp_path.chmod(0o755)
    for number in range(60):
        path, mode = tmp_path / str(number), randomness.randrange(0o1000)
        path.mkdir()
        uid, gid = randomness.choice([*USERS]), randomness.choice([1000, 2000, 2001])
        os.chown(path, uid, gid)
        path.chmod(mode)
        acl = random_acl(randomness, mode) if number % 2 else None
        if acl is not None:
            os.setxattr(path, ACCESS, encode(acl))
            acl = decode(os.getxattr(path, ACCESS))
            assert not is_minimal(acl)
        stat = path.stat()
        rest = (0,) * 8
        made.append((Attributes(number, Kind.DIRECTORY, stat.st_mode, 2, uid, gid, *rest), acl))
    for uid, groups in USERS.items():
        command = [sys.executable, "-c", ASK, json.dumps([uid, groups, len(made)])]
        asked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
        for (attributes, acl), answers in zip(made, json.loads(asked.stdout), strict=True):
            mine = [permits(User(uid, groups), bits, attributes, acl) for bits in range(1, 8)]
            assert mine == answers, (uid, attributes, acl)


def test_the_superuser_may_do_everything():
    file = Attributes(5, Kind.FILE, 0, 1, 1000, 1000, *(0,) * 8)
    assert not permits(User(1000, ()), READ | WRITE, file, None)
    assert permits(User(0, ()), READ | WRITE | SEARCH, file, None)
    assert not permits(User(1001, (1000,)), READ, file, None)
    assert User(1000, ()).owns(file)
    assert User(0, ()).owns(file)
    assert not User(1001, (1000,)).owns(file)
