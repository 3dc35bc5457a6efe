"""A machine that is bound to one user has only that user's rights, with any request."""

import pytest
from tidefs.fs.access.rights import HiddenError
from tidefs.fs.acl import ACCESS, AclEntry, Tag, encode
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta, modlog
from tidefs.fs.messages.access import Access, AddAccess, RemoveAccess
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.trash import Actor, Restore
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.fs.snapshot_inodes import inode_in
from tidefs.metaserver.state.entries import Reap, SecureCluster
from tidefs.metaserver.state.path_rights import PathRights
from tidefs.metaserver.state.rights import Rights
from tidefs.metaserver.state.tables.sessions import nonce_of
from tidefs.tests.metaserver.state.trash_steps import at, hours

ANNA = 1000
LAPTOP = Access(7, "laptop", uid=ANNA, groups=[ANNA])


@pytest.fixture
def ask(cluster):
    """Return a function that applies a change of the laptop and returns the reply or error code."""
    cluster.do(SecureCluster(b"certificate", b"key"))
    cluster.do(AddAccess(LAPTOP))
    session = cluster.session(nonce_of(b"n" * 16, LAPTOP.number))

    def asked(request, payload=b""):
        reply = cluster.apply(request, payload, session=session, sequence=cluster.index)
        return reply.code if isinstance(reply, TideError) else reply

    return asked


def create(parent, mode=0o644):
    return meta.Create(parent, b"new", Kind.FILE, mode, ANNA, ANNA, 0, True, False)


def made(request, inode=0):
    return modlog.BatchedChange(request.METHOD, list(to_wire(request)), 1, 0, inode)


def test_each_change_of_a_batch_is_checked_after_those_before_it(cluster, ask):
    common, begun = cluster.directory(mode=0o777), ask(modlog.BeginLog(0))
    new = begun.first
    changes = [
        made(create(common), new),
        made(meta.SetAttributes(new, mode=0o4755, uid=0)),
        made(create(1), new + 1),
        made(meta.SetAttributes(new, mode=0o600)),
    ]
    reply = ask(modlog.Reintegrate(begun.log, 1, changes))
    refused = [(one.at, one.code) for one in reply.refused]
    assert refused == [(1, Code.NOT_PERMITTED), (2, Code.ACCESS_DENIED)]
    found = cluster.state.attributes(new)
    assert (found.uid, found.mode) == (ANNA, 0o600)


def test_change_after_the_removal_of_its_machine_is_refused(cluster, ask):
    common = cluster.directory(mode=0o777)
    cluster.do(RemoveAccess(LAPTOP.name))
    assert ask(create(common)) is Code.ACCESS_DENIED


def test_a_program_of_others_loses_its_privileges_before_it_is_written(cluster, ask):
    program = cluster.file(mode=0o4777)
    write = meta.Commit(program, 0, None, [meta.Patch(0, 1)], [], 0, False)
    assert ask(write, b"x") is Code.ACCESS_DENIED
    assert ask(meta.SetAttributes(program, kill_privileges=True)).attributes.mode == 0o777
    assert ask(write, b"x").attributes.size == 1
    closed = cluster.file(b"closed", mode=0o4755)
    assert ask(meta.SetAttributes(closed, kill_privileges=True)) is Code.ACCESS_DENIED


def test_no_setgid_program_is_created_for_the_group_of_a_directory(cluster, ask):
    common = cluster.directory(mode=0o2777)
    assert ask(create(common, 0o2755)) is Code.NOT_PERMITTED
    assert ask(create(common)).attributes.gid != ANNA


def test_a_directory_of_others_is_not_moved_by_an_exchange(cluster, ask):
    here, there = (cluster.directory(name, mode=0o777) for name in (b"here", b"there"))
    cluster.directory(parent=there)
    ask(create(here))
    exchange = meta.Rename(here, b"new", there, b"dir", meta.RenameFlags.EXCHANGE)
    assert ask(exchange) is Code.NOT_PERMITTED


def test_sticky_bit_applies_in_the_trash(cluster, ask):
    cluster.do(SetTrash(0, 100))
    common = cluster.directory(mode=0o1777)
    file = cluster.file(parent=common)
    assert ask(meta.Unlink(common, b"file")) is Code.ACCESS_DENIED
    cluster.do(meta.Unlink(common, b"file"))
    cluster.do(Reap([file]))
    in_trash = at(cluster, *hours(cluster), b"dir")
    assert ask(meta.Unlink(in_trash, b"file")) is Code.ACCESS_DENIED
    assert ask(Restore(in_trash, b"file", common, b"mine", 0)) is Code.ACCESS_DENIED


def test_acl_applies_in_snapshots_and_only_the_owner_reads_in_the_trash(cluster):
    cluster.do(SetTrash(0, 100))
    file = cluster.file()
    others = [AclEntry(tag, 4) for tag in (Tag.GROUP_OBJ, Tag.MASK, Tag.OTHER)]
    all_but_anna = (AclEntry(Tag.USER_OBJ, 6), AclEntry(Tag.USER, 0, ANNA), *others)
    cluster.do(meta.SetXattr(file, ACCESS, encode(all_but_anna), 0))
    snapshot = cluster.do(CreateSnapshot(1, b"before"))
    cluster.do(meta.Unlink(1, b"file"))
    cluster.do(Reap([file]))
    tables = cluster.state.tables
    other, owner = (Rights(tables, Access(8, "other", uid=uid)) for uid in (ANNA + 1, 1))
    read = meta.GetContent(inode_in(snapshot.number, file), 0)
    other.check(read)
    with pytest.raises(TideError, match="for user 1000"):
        Rights(tables, LAPTOP).check(read)
    in_trash = at(cluster, *hours(cluster), b"file")
    for read in (meta.GetContent(in_trash, 0), meta.ReadLink(in_trash)):
        owner.check(read)
        with pytest.raises(TideError, match="for user 1001"):
            other.check(read)


def test_a_machine_deletes_and_restores_as_its_user_whatever_it_states(cluster, ask):
    cluster.do(SetTrash(0, 100))
    shared, as_root = cluster.directory(mode=0o777), b"".join(Actor(uid=0).payload())
    cluster.file(b"by anna", shared), cluster.file(b"by root", shared)
    ask(meta.Unlink(shared, b"by anna"), as_root)
    cluster.do(meta.Unlink(shared, b"by root"), as_root)
    in_trash = at(cluster, *hours(cluster), b"dir")
    assert ask(Restore(in_trash, b"by root", shared, b"a", 0), as_root) is Code.ACCESS_DENIED
    assert ask(meta.Unlink(in_trash, b"by root")) is Code.ACCESS_DENIED
    assert ask(Restore(in_trash, b"by anna", shared, b"b", 0)).attributes.mode == 0o644


def test_guessed_trash_inode_bypasses_no_permission_or_volume_limit(cluster):
    cluster.do(SetTrash(0, 100))
    volume = cluster.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
    private = cluster.directory(b"private", mode=0o700)
    below = cluster.directory(b"below", private)
    for directory in (1, below):
        cluster.file(parent=directory)
        cluster.do(meta.Unlink(directory, b"file"))
    cluster.do(meta.SetAttributes(private, mode=0o755))
    (hour,) = hours(cluster)
    public, hidden = at(cluster, hour, b"file"), at(cluster, hour, b"private", b"below", b"file")
    paths = PathRights(cluster.state, LAPTOP)
    assert paths.refusal(public) is paths.refusal(at(cluster, hour, b"private")) is None
    for number in (hidden, at(cluster, hour, b"private", b"below")):
        assert paths.refusal(number).code is Code.STALE_HANDLE
    elsewhere = Rights(cluster.state.tables, Access(8, "other", volume=volume))
    for number in (public, hour):
        with pytest.raises(HiddenError):
            elsewhere.check(meta.GetAttributes(number))


def test_a_transaction_with_a_forbidden_change_or_guard_changes_nothing(cluster, ask):
    common, private = cluster.directory(mode=0o777), cluster.directory(b"private", mode=0o700)
    begun = ask(modlog.BeginLog(0))
    allowed = made(create(common), begun.first)
    guard = modlog.Guard(private, 0, 0, [(b"secret", 0)])
    assert ask(modlog.Reintegrate(begun.log, 1, [allowed], guards=[guard])) is Code.ACCESS_DENIED
    label = made(meta.SetXattr(private, b"user.a", b"1", 0))
    (refused,) = ask(modlog.Reintegrate(begun.log, 1, [allowed, label], guards=[])).refused
    assert (refused.at, refused.code) == (1, Code.ACCESS_DENIED)
    assert not cluster.state.tables.names.resolve(common, b"new")
