"""The trash that cluster version 2 has written is read and purged after the upgrade."""

import random

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages import meta
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings
from tidefs.fs.snapshot_inodes import is_in_trash, split
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check, findings
from tidefs.metaserver.state.effects import ChunksDropped
from tidefs.metaserver.state.entries import (
    CorrectCounts,
    EmptyBin,
    Reap,
    ReserveHandles,
    UsageChange,
)
from tidefs.tests.metaserver.state.trash_bins import as_trashed, ask, grow, look, remove_all

DAY_S = 86_400


@pytest.fixture
def cluster(new_cluster):
    made = new_cluster(version=2)
    yield made
    assert check(made.state) == []
    made.check_twin()


@pytest.fixture
def trash(cluster):
    """A cluster that retains deleted files for a day."""
    cluster.do(SetTrash(0, DAY_S))
    return cluster


def bins(cluster, volume=1):
    """Return the inodes of the hourly directories, by name."""
    if not any(one.volume == volume for one in cluster.state.tables.trash.bins.live):
        with pytest.raises(TideError, match="no such file"):
            ask(cluster.state, meta.Lookup(volume, b".trash"))
        return {}
    top = ask(cluster.state, meta.Lookup(volume, b".trash")).message.attributes.inode
    listed = ask(cluster.state, meta.ReadDirectory(top, 0, 1000)).message.entries
    return {one.name: one.attributes.inode for one in listed}


@pytest.mark.parametrize("seed", range(5))
def test_removed_tree_appears_unchanged_in_the_trash(trash, seed):
    project = trash.directory(b"project")
    grow(trash, project, 2, random.Random(seed))
    kept = trash.file(b"other")
    seen = look(trash.state, 1)
    del seen[b"other"]
    remove_all(trash, project)
    trash.do(meta.RemoveDirectory(1, b"project"))
    trash.upgrade()
    assert check(trash.state) == []
    (found,) = bins(trash).values()
    assert is_in_trash(found)
    assert look(trash.state, found) == as_trashed(seen)
    assert trash.state.attributes(kept).links == 1


def test_trash_contains_only_removed_files_and_their_ancestors(trash):
    home, other = trash.directory(b"home"), trash.directory(b"other")
    work = trash.directory(b"work", home)
    trash.file(b"other", other)
    lost, _ = trash.file(b"lost", work), trash.file(b"kept", work)
    trash.do(meta.Unlink(work, b"lost"))
    trash.upgrade()
    (found,) = bins(trash).values()
    assert [*look(trash.state, found)[b"home"][-1][b"work"][-1]] == [], "it may be open"
    trash.do(Reap([lost]))
    assert [*look(trash.state, found)] == [b"home"]
    assert [*look(trash.state, found)[b"home"][-1][b"work"][-1]] == [b"lost"]
    root = ask(trash.state, meta.Lookup(found, b"..")).message.attributes.inode
    assert ask(trash.state, meta.Lookup(root, b"..")).message.attributes.inode == 1


def test_hard_linked_file_appears_when_its_last_name_is_removed(trash):
    file = trash.file(b"one")
    trash.do(meta.Link(file, 1, b"two"))
    trash.do(meta.Unlink(1, b"one"))
    (found,) = bins(trash).values()
    assert trash.state.attributes(file).links == 1
    assert look(trash.state, found) == {}
    trash.do(meta.Unlink(1, b"two"))
    trash.do(Reap([file]))
    trash.upgrade()
    assert {name: facts[6] for name, facts in look(trash.state, found).items()} == {
        b"one": 2,
        b"two": 2,
    }


def test_first_versions_and_last_version_of_a_replaced_file_are_retained(trash):
    for number in range(15):
        new = trash.file(b"new")
        trash.do(meta.Commit(new, 0, None, [meta.Patch(0, 1)], [], 0, False), b"%x" % number)
        old = trash.state.resolve(1, b"file")
        trash.do(meta.Rename(1, b"new", 1, b"file", 0))
        trash.do(Reap([old] if old else []))
    trash.upgrade()
    (found,) = bins(trash).values()
    kept = {name: facts[-1] for name, facts in look(trash.state, found).items()}
    assert kept == {b"file": b"d"} | {b"file.~%d~" % (one + 1): b"%x" % one for one in range(9)}
    assert check(trash.state) == []


def test_mv_copies_out_of_the_trash_and_removes_the_source(trash):
    project = trash.directory(b"project")
    inode = trash.file(b"file", project)
    remove_all(trash, project)
    trash.do(meta.RemoveDirectory(1, b"project"))
    trash.upgrade()
    (found,) = bins(trash).values()
    assert trash.refused(meta.Rename(found, b"project", 1, b"back", 0)) is Code.CROSS_DEVICE
    below = ask(trash.state, meta.Lookup(found, b"project")).message.attributes.inode
    assert trash.refused(meta.RemoveDirectory(found, b"project")) is Code.NOT_EMPTY
    for change in (
        meta.MakeDirectory(below, b"new", 0o755, 0, 0),
        meta.SetAttributes(below, mode=0o700),
    ):
        assert trash.refused(change) is Code.READ_ONLY
    assert trash.do(meta.Unlink(below, b"file")).attributes.links == 0
    trash.do(Reap([inode]))
    with pytest.raises(TideError):
        trash.state.attributes(inode)
    trash.do(meta.RemoveDirectory(found, b"project"))
    assert look(trash.state, found) == {}
    assert trash.refused(meta.Unlink(found, b"none")) is Code.NO_ENTRY


def test_each_hour_has_a_directory_that_is_purged_incrementally(trash, monkeypatch):
    monkeypatch.setattr("tidefs.metaserver.state.tables.chunks.CHUNKS_DROPPED_MAX", 4)
    handles = []
    for day in range(2):
        for number in range(5):
            file, handle = trash.file(b"%d" % number), trash.do(ReserveHandles(1)).first
            written = [meta.NewChunk(0, handle, 1)]
            trash.do(meta.Commit(file, CHUNK_BYTES, None, [], written, 1, False))
            handles.append(handle)
            trash.do(meta.Unlink(1, b"%d" % number))
            trash.do(Reap([file]))
            assert trash.effects == []
        assert len(bins(trash)) == day + 1
        trash.pass_days(1)
    trash.upgrade()
    assert trash.state.totals.stored_bytes == 10 * CHUNK_BYTES
    assert trash.state.volumes()[0].stored_bytes == 0
    trash.do(EmptyBin(trash.state.tables.trash.bins.live[0].epoch))
    assert len(bins(trash)) == 1
    dropped = []
    while trash.state.has_leftovers() or trash.state.has_orphans():
        trash.do(Reap(trash.state.orphans()))
        assert check(trash.state) == []
        for effect in trash.effects:
            dropped += effect.handles if isinstance(effect, ChunksDropped) else []
    assert sorted(dropped) == handles[:5]
    assert trash.state.totals.stored_bytes == 5 * CHUNK_BYTES


def test_volume_can_disable_its_trash_and_trash_is_deleted_with_it(trash):
    volume = trash.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
    file = trash.file(parent=volume)
    trash.do(meta.Unlink(volume, b"file"))
    trash.do(Reap([file]))
    assert len(bins(trash, volume)) == 1
    assert bins(trash) == {}
    trash.upgrade()
    trash.do(SetTrash(volume, 0))
    file = trash.file(parent=volume)
    trash.do(meta.Unlink(volume, b"file"))
    trash.do(Reap([file]))
    with pytest.raises(TideError):
        trash.state.attributes(file)
    trash.do(RemoveVolume(volume))
    while trash.state.has_leftovers() or trash.state.has_orphans():
        trash.do(Reap(trash.state.orphans()))
    assert [one.root for one in trash.state.volumes()] == [1]
    assert not [*trash.state.tables.kv.scan(keys.BINNED)]


def test_a_wrong_count_is_found_and_corrected(trash):
    trash.do(Reap([trash.file()]))
    file = trash.file(b"lost")
    trash.do(meta.Unlink(1, b"lost"))
    trash.do(Reap([file]))
    trash.upgrade()
    trash.do(CorrectCounts(0, 0, 0, 0, 0, [], in_trash=[UsageChange(1, 3, 70)]))
    (wrong,) = findings(trash.state.tables)
    assert "there are 4 inodes and 70 bytes in it instead of 1 and 0" in str(wrong)
    for repair in wrong.repair:
        trash.do(repair)
    assert check(trash.state) == []


def reachable(state, directory):
    """The files below a directory of the trash, read in short pages."""
    found, cookie, is_over = [], 0, False
    while not is_over:
        page = ask(state, meta.ReadDirectory(directory, cookie, 2)).message
        for entry in page.entries:
            cookie, there = entry.cookie, entry.attributes
            assert ask(state, meta.Lookup(directory, entry.name)).message.attributes == there
            is_file = there.kind is Kind.FILE
            found += [split(there.inode)[1]] if is_file else reachable(state, there.inode)
        is_over = page.end
    return found


@pytest.mark.full
@pytest.mark.parametrize("seed", range(12))
def test_each_deleted_file_can_be_found_whatever_becomes_of_its_directories(trash, seed):
    chance, directories, deleted = random.Random(seed), [1], []
    for step in range(240):
        here, there = (
            (chance.choice(directories), chance.choice((b"a", b"b", b"c" * 255))) for _ in "12"
        )
        changes = [
            meta.MakeDirectory(*here, 0o755, 0, 0),
            meta.Create(*here, Kind.FILE, 0o644, 0, 0, 0, True, False),
            meta.Rename(*here, *there, chance.choice((0, meta.RenameFlags.EXCHANGE))),
            meta.Unlink(*here),
            meta.RemoveDirectory(*here),
        ]
        trash.apply(chance.choices(changes, (1, 3, 3, 3, 3))[0])
        orphans = trash.state.orphans()
        deleted += [one for one in orphans if one not in directories]
        trash.do(Reap(orphans))
        inodes = trash.state.tables.inodes.all()
        directories = [one.number for one in inodes if one.kind is Kind.DIRECTORY]
        trash.pass_days(step % 60 == 0)
    trash.upgrade()
    found = [file for hour in bins(trash).values() for file in reachable(trash.state, hour)]
    assert sorted(found) == sorted(deleted)
    for one in trash.state.tables.trash.bins.live:
        trash.do(EmptyBin(one.epoch))
    while trash.state.has_leftovers() or trash.state.has_orphans():
        trash.do(Reap(trash.state.orphans()))
    assert not [*trash.state.tables.kv.scan(keys.BINNED)]
    assert trash.state.tables.trash.inodes() == 0
