"""The model in tests/three_users holds if its users work on a shared machine, where they have other
ids. Root works on a trusted machine, and so compares the cluster's ids with the model."""

import grp
import os
import pwd
import re

import pytest
from tidefs.fs import acl
from tidefs.tests import tiers
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.three_users.comparison import MismatchError
from tidefs.tests.three_users.model import ROOT, TEAM, USERS, User
from tidefs.tests.three_users.real_system import RealProcess, RealSystem, run_on
from tidefs.tests.three_users.system import QUOTA_BYTES

pytestmark = [pytest.mark.full, pytest.mark.mount, pytest.mark.requires("root")]

USER_NAMES = dict(zip((user.uid for user in USERS), ("daemon", "bin", "nobody"), strict=True))
GROUP_NAMES = {100: "adm", 200: "tty"}
"""Accounts that every distribution has, by the id that they get in the cluster."""

BREAKING = """
from tidefs.client.ids.id_map import IdMap
IdMap.cluster_gid = lambda self, gid: gid
"""


def local_uid(uid):
    return pwd.getpwnam(USER_NAMES[uid]).pw_uid


class MappedProcess(RealProcess):
    """Takes the model's ids, and uses the local ones."""

    def __init__(self, top, user):
        super().__init__(top, User(local_uid(user.uid), grp.getgrnam(GROUP_NAMES[user.gid]).gr_gid))

    async def set_xattr(self, path, name, value):
        entries = [
            entry._replace(id=local_uid(entry.id)) if entry.tag is acl.Tag.USER else entry
            for entry in acl.decode(value)
        ]
        await super().set_xattr(path, name, acl.encode(entries))


class MappedSystem(RealSystem):
    """The first mount is root's. Users have the other two."""

    def process(self, mount, user):
        if user == ROOT:
            return super().process(0, user)
        return MappedProcess(self._descriptors[1 + mount], user)

    async def command(self, mount, words, path, *arguments):
        return await super().command(0, words, path, *arguments)


def run(cluster, seed, breaking=None):
    cluster.up("--chunkservers", 1, "--address", "127.0.0.1")
    cluster.call("volume", "create", cluster.directory, TEAM[0], "--quota", QUOTA_BYTES)
    for uid, gid in USERS:
        groups = "--groups", f"{GROUP_NAMES[gid]}:{gid}"
        cluster.call("user", "add", cluster.directory, USER_NAMES[uid], "--id", uid, *groups)
    points = [cluster.mount()]
    for name in ("here", "there"):
        machine = Laptop(cluster.directory.parent, name)
        said = cluster.call("access", "add", cluster.directory, name, "--shared").stdout
        machine.mount(breaking, re.search(r"tidefs mount (\S+)", said)[1])
        points.append(machine.point)

    return run_on(points, seed, MappedSystem)


@pytest.mark.parametrize("seed", tiers.seeds(1, quick=0))
def test_each_mapped_user_sees_what_the_model_predicts(embedded, seed):
    workload = run(embedded, seed)
    assert seed or workload.is_thorough(), "the first seed must cover everything"


def test_a_new_file_with_the_local_group_id_is_caught(embedded, tmp_path):
    path = os.pathsep.join(filter(None, (str(tmp_path), os.environ.get("PYTHONPATH"))))
    (tmp_path / "sitecustomize.py").write_text(BREAKING)
    with pytest.raises(MismatchError, match="permissions"):
        run(embedded, 0, path)
