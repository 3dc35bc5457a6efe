"""The inode numbers that programs see are exact in JavaScript, and differ between files."""

from tidefs.client.coda.tree.records import FIRST_LOCAL_INODE
from tidefs.client.fuse.st_ino import END, LIVE_END, VIEW_SIZE, inode_of, st_ino_of
from tidefs.fs.snapshot_inodes import EXTENDED_END, EXTENDED_INODE_END, INODE_END, inode_in

LIVE = [1, 2, INODE_END, LIVE_END - 1]
OFFLINE = [FIRST_LOCAL_INODE + number for number in (0, 1, LIVE_END - 1)]


def in_all_views(*numbers):
    return [inode_in(view, number) for view in range(EXTENDED_END) for number in numbers]


def test_live_inodes_keep_their_numbers():
    assert [st_ino_of(inode) for inode in LIVE] == LIVE


def test_ordinary_numbers_can_be_inverted():
    inodes = [*LIVE, *OFFLINE, *in_all_views(0, 1, VIEW_SIZE - 1)]
    assert [inode_of(st_ino_of(inode)) for inode in inodes] == inodes


def test_all_numbers_are_small_and_differ():
    large = [LIVE_END, FIRST_LOCAL_INODE + LIVE_END, inode_in(1, INODE_END - 1)]
    large += in_all_views(*range(VIEW_SIZE, VIEW_SIZE + 4), EXTENDED_INODE_END - 1)
    assert {inode_of(st_ino_of(inode)) for inode in large} == {None}
    inodes = [*LIVE, *OFFLINE, *in_all_views(1, VIEW_SIZE - 1), *large]
    shown = {st_ino_of(inode) for inode in inodes}
    assert len(shown) == len(inodes)
    assert 0 < min(shown) <= max(shown) < END == 2**53
