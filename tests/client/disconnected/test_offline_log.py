"""The offline log: its contents and its limits."""

import pytest
from tidefs.client.coda.disconnected import offline_log
from tidefs.client.coda.disconnected.offline_log import Fill
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.tests.client.conftest import FakeCluster
from tidefs.tests.client.disconnected.offline import Offline


@pytest.fixture
def machine():
    cluster = FakeCluster()
    cluster.apply(meta.Create(ROOT, b"old", Kind.FILE, 0o644, 1, 2, 0, True, False))
    return Offline(cluster.state)


def create(machine, name):
    return machine.do(meta.Create(ROOT, name, Kind.FILE, 0o644, 1, 2, 0, True, False))


def test_a_full_log_refuses_changes_before_anything_is_changed(machine, monkeypatch):
    monkeypatch.setattr(offline_log, "Fill", lambda *used: Fill(*used, 20, 1_000_000))
    for number in range(15):
        create(machine, b"%d" % number)
    assert not machine.log.fill.warning
    create(machine, b"15")
    assert "80 % full" in machine.log.fill.warning
    for number in range(16, 20):
        create(machine, b"%d" % number)
    before = dict(machine.kv.scan(b""))
    assert create(machine, b"20") is Code.NO_SPACE
    assert dict(machine.kv.scan(b"")) == before
    machine.do(meta.Unlink(ROOT, b"0"))
    machine.do(meta.Unlink(ROOT, b"1"))
    assert create(machine, b"20").attributes.inode, "removals have made room"
    assert machine.do(meta.Unlink(ROOT, b"old")).attributes.links == 0, "and are always possible"


def test_the_bytes_of_the_log_are_limited_too(machine, monkeypatch):
    monkeypatch.setattr(offline_log, "Fill", lambda *used: Fill(*used, 1_000_000, 5_000))
    for number in range(5):
        machine.do(meta.MakeSymlink(ROOT, b"%d" % number, b"x" * 1_000, 1, 2))
    assert machine.do(meta.MakeSymlink(ROOT, b"5", b"x", 1, 2)) is Code.NO_SPACE


def test_a_log_is_the_same_after_a_restart(machine):
    inode = create(machine, b"new").attributes.inode
    machine.write(inode, b"1")
    old = machine.tree.find(ROOT, b"old")
    machine.do(meta.SetAttributes(old, mode=0o600))
    before = machine.log
    machine.start()
    again = machine.log
    assert list(again.all()) == list(before.all())
    assert (again.fill, again.end) == (before.fill, before.end)
    assert again.stores(inode)
    assert again.touches(old)
    machine.write(inode, b"2")
    machine.do(meta.Unlink(ROOT, b"new"))
    assert not again.touches(inode)


def test_the_base_is_retained_until_the_change_is_reintegrated(machine):
    old = machine.tree.find(ROOT, b"old")
    before = machine.tree.inode(old).attributes()
    machine.do(meta.SetAttributes(old, mode=0o600))
    machine.do(meta.SetAttributes(old, mode=0o400))
    assert machine.parts.bases.of(old).attributes == before
    ((number, change),) = machine.log.all()
    assert machine.log.done(number, change)[old].attributes == before
    assert machine.parts.bases.of(old) is None
    assert len(machine.log) == machine.log.fill.bytes == 0
