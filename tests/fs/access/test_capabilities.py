"""A capability is for one chunk, one right, and as long as its key counts."""

import pytest
from tidefs.fs.access.capabilities import TO_READ, TO_WRITE, Right, allows, capability

OLD, NEW = b"a" * 32, b"b" * 32


@pytest.mark.parametrize("write", [False, True])
def test_it_lets_its_holder_do_that_and_no_more(write):
    shown = capability(OLD, 7, Right(write))
    assert allows(shown, [NEW, OLD], 7, TO_READ)
    assert allows(shown, [NEW, OLD], 7, TO_WRITE) == write
    assert not allows(shown, [NEW, OLD], 8, TO_READ)
    assert not allows(shown, [NEW], 7, TO_READ)


@pytest.mark.parametrize("wrong", [b"", b"x", bytes(16), capability(OLD, 7, Right.READ_WRITE)[:-1]])
def test_nothing_else_does(wrong):
    assert not allows(wrong, [NEW, OLD], 7, TO_READ)
    assert not allows(wrong, [], 7, TO_READ)
