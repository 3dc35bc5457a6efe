"""What a member remembers of paths never changes what it stores."""

import random
import struct

import pytest
from tidefs.fs import acl
from tidefs.fs.attributes import Kind
from tidefs.fs.messages import meta
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.trash import Restore
from tidefs.metaserver.state.entries import PurgeHour
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.tables import known_paths
from tidefs.metaserver.upgrade.opening import open_state
from tidefs.tests.metaserver.state.trash_steps import hours, listed

NAMES = b"a", b"b"


def access_acl(user):
    entries = (1, 7, -1), (2, 7, user), (4, 5, -1), (16, 5, -1), (32, 5, -1)
    packed = (struct.pack("<HHi", *entry) for entry in entries)
    return b"".join([struct.pack("<I", 2), *packed])


def directories_below(cluster, tops):
    found = [*tops]
    for directory in found:
        entries = listed(cluster, directory).values()
        found += [entry.inode for entry in entries if entry.kind is Kind.DIRECTORY]
    return found


def change(cluster, rng):
    live = directories_below(cluster, [1])
    here, there = rng.choices(live, k=2)
    trashed = rng.choice(directories_below(cluster, hours(cluster)) or [here])
    name, other = rng.choices(NAMES, k=2)
    stored_hours = [hour.number for hour in cluster.state.tables.trash.tree.hours(1)]
    if rng.random() < 0.03:
        cluster.pass_days(1 / 24)
    return rng.choice(
        [
            *3 * [meta.MakeDirectory(here, name, 0o755, 1, 2)],
            meta.RemoveDirectory(here, name),
            meta.Rename(here, name, rng.choice([here, there]), other, rng.choice([0, 2])),
            meta.SetAttributes(here, mode=rng.choice([0o755, 0o700])),
            meta.SetXattr(here, acl.ACCESS, access_acl(rng.randrange(2)), 0),
            meta.Unlink(trashed, b"file"),
            meta.RemoveDirectory(trashed, name),
            Restore(trashed, name, there, other, 0),
            PurgeHour(1, rng.choice([*stored_hours, 0, 0])),
        ]
    )


@pytest.mark.parametrize("seed", range(8))
def test_a_member_that_restarts_after_each_entry_stores_the_same(cluster, monkeypatch, seed):
    monkeypatch.setattr(known_paths, "WALK_MIN", 0)
    rng = random.Random(seed)
    cluster.do(SetTrash(1, 86_400))
    for _ in range(60):
        cluster.apply(change(cluster, rng))
        directory = rng.choice(directories_below(cluster, [1]))
        cluster.apply(meta.Create(directory, b"file", Kind.FILE, 0o644, 1, 2, 0, True, False))
        cluster.do(meta.Unlink(directory, b"file"))
    assert cluster.state.tables.inodes.paths.directories
    kv = MemoryKeyValue()
    for entry in cluster.log:
        open_state(kv).apply(entry)
    assert open_state(kv).digest() == cluster.state.digest()
