"""Creates, moves and reads the volume ``v``. A cluster is given as its directory."""

import os
from dataclasses import replace

import tidefs
from tidefs import admin
from tidefs.tests.deploy.admin.mirror.pairs import command, look


def create(cluster):
    volume("create", cluster, "v")
    with files(cluster) as fs:
        fs.mkdir("/d")
        fs.put("/d/file", os.urandom(200_000))


def volume(*words, **expected):
    return command("volume", *words, **expected)


def migrate(home, target, *options, **expected):
    return volume("migrate", home, "v", "--to", target, *options, **expected)


def files(cluster, name="v"):
    return tidefs.connect(cluster, volume=name)


def states(cluster):
    with admin.connect(cluster) as one:
        return {each.name: each.state for each in one.list_volumes()[1:] if not each.removed}


def snapshots(cluster):
    with admin.connect(cluster) as one:
        return [each.name for each in one.list_snapshots()]


def everything(cluster):
    """The files and the settings of ``v``."""
    with admin.connect(cluster) as one, files(cluster) as fs:
        schedules = [(each.hourly, each.daily) for each in one.list_schedules("/d", volume="v")]
        return look(fs, ""), replace(one.get_volume("v"), path=""), one.list_quotas("v"), schedules


def configure(cluster):
    volume(
        "set", cluster, "v", "--mode=nfs", "--replicas=1", "--quota=1MiB", "--trash=off", "--yes"
    )
    with admin.connect(cluster) as one, files(cluster) as fs:
        one.set_quota("v", user=os.getuid(), inodes_max=4)
        one.set_schedule("/d", daily=2, volume="v")
        fs.chmod("/", 0o2750)
        fs.setxattr("/", "user.note", b"top")
