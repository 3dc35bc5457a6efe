"""A capability is for one chunk, one right, and as long as its key counts."""

import pytest
from tidefs.fs.access.capabilities import allows, capability

OLD, NEW = b"a" * 32, b"b" * 32


@pytest.mark.parametrize("write", [False, True])
def test_it_lets_its_holder_do_that_and_no_more(write):
    shown = capability(OLD, 7, write=write)
    assert allows(shown, [NEW, OLD], 7, write=False)
    assert allows(shown, [NEW, OLD], 7, write=True) == write
    assert not allows(shown, [NEW, OLD], 8, write=False)
    assert not allows(shown, [NEW], 7, write=False)


@pytest.mark.parametrize("wrong", [b"", b"x", bytes(16), capability(OLD, 7, write=True)[:-1]])
def test_nothing_else_does(wrong):
    assert not allows(wrong, [NEW, OLD], 7, write=False)
    assert not allows(wrong, [], 7, write=False)
