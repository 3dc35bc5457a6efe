"""If the kernel does not support passthrough, files are served normally."""

import os

import pytest
from tidefs.client.fuse.device import Device
from tidefs.client.fuse.nodeids import Nodes, node_of, with_inode
from tidefs.client.fuse.passthrough import Passthrough
from tidefs.client.vfs.interface import OpenedFile
from tidefs.fs.errors import TideError
from tidefs.tests.client.fuse.idle import idle_mode

HEADER = (0, 0, 0, 5, 0, 0, 77, 0, 0)


class Backing:
    has_own_node = False


class Local:
    """A file of a local disk, open for reading."""

    is_passthrough = False
    is_outdated = False
    backing_file = Backing()

    def descriptor(self):
        return 0


@pytest.fixture
def passthrough(tmp_path):
    """A ``Passthrough`` on a descriptor that is not /dev/fuse."""
    device = os.open(tmp_path, os.O_RDONLY)
    passthrough = Passthrough(Device(device), idle_mode(None).caches)
    passthrough.enabled = True
    yield passthrough
    os.close(device)


def test_passthrough_is_disabled_after_the_first_refusal(passthrough):
    for handle in (1, 2):
        opened = OpenedFile(handle, keep_cache=False, direct_io=True, local=Local())
        assert passthrough.opened(HEADER, opened) == opened
        assert not passthrough.enabled
        assert not opened.local.is_passthrough
    passthrough.refuse_other(HEADER)
    for handle in (1, 2, 3):
        passthrough.released(handle)


def test_a_node_id_identifies_its_inode():
    nodes = Nodes()
    assert nodes.of(5) == 5
    nodes.next_variant(5)
    header = (*HEADER[:3], nodes.of(5), *HEADER[4:])
    assert header[3] != 5
    assert with_inode(header)[:9] == HEADER
    assert node_of(with_inode(header)) == nodes.of(5)
    assert list(nodes.others_of(5)) == [nodes.of(5)]
    nodes.forget(5)
    assert nodes.of(5) == 5


def test_nodes_without_open_files_are_reused():
    nodes, in_use = Nodes(), {5}
    for _ in range(300):
        before = nodes.of(5)
        nodes.next_variant(5, in_use)
        assert nodes.of(5) not in (5, before)
    in_use.update(nodes.others_of(5))
    assert len(in_use) == 128  # notifications reach all of these nodes
    with pytest.raises(TideError, match="too many versions"):
        nodes.next_variant(5, in_use)
