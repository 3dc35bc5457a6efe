"""The emulator refuses the changes that reintegration could not send."""

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.fs.messages.quotas import OwnerKind, SetQuota
from tidefs.fs.messages.replace import Replace
from tidefs.tests.client.disconnected.offline import Offline


@pytest.mark.parametrize(
    "change_of",
    [
        lambda inode: Replace(inode, ROOT, b"file", 0, 0),
        lambda inode: meta.ShareData(inode, inode, 0, 0, 1),
        lambda inode: SetQuota(ROOT, OwnerKind.USER, 1000, 1, 1),
    ],
    ids=["Replace", "ShareData", "SetQuota"],
)
def test_a_change_that_is_not_emulated_changes_nothing(cluster, change_of):
    create = meta.Create(ROOT, b"file", Kind.FILE, 0o644, 0, 0, 0, exclusive=True, open=False)
    inode = cluster.apply(create).attributes.inode
    offline = Offline(cluster.state)
    before = dict(offline.kv.scan(b""))
    assert offline.do(change_of(inode)) is Code.NOT_SUPPORTED
    assert dict(offline.kv.scan(b"")) == before
