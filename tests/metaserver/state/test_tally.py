"""Counts are compared in little memory, however many things are counted."""

import random

import pytest
from tidefs.metaserver.state.check import links
from tidefs.metaserver.state.check.links import Tally


@pytest.mark.parametrize("ranges_max", [4, 1 << 16])
def test_differences_are_found(ranges_max, monkeypatch):
    """This includes errors that cancel each other out."""
    monkeypatch.setattr(links, "RANGES_MAX", ranges_max)
    chance = random.Random(7)
    for _ in range(200):
        end = chance.randrange(10, 1_000)
        counted = Tally(end)
        inodes = [chance.randrange(1, end) for _ in range(300)]
        wrong = chance.sample(range(1, end), 2) if chance.random() < 0.5 else []
        for inode in inodes:
            counted.add(inode, 1)
        for inode in chance.sample(inodes, len(inodes)):
            counted.add(inode, -1)
        if wrong:
            counted.add(wrong[0], 1)
            counted.add(wrong[1], -1)
        found = counted.compare()
        assert all(any(inode in part for part in found) for inode in wrong)
        assert all(inode in counted for inode in wrong)
        assert bool(found) == bool(wrong)
        assert len(found) <= ranges_max


def test_suspect_is_always_recounted():
    counted = Tally(100)
    counted.suspect(7)
    assert [7 in part for part in counted.compare()] == [True]
