"""A capability covers one chunk and one right, for as long as its key is valid."""

import pytest
from tidefs.fs.access.capabilities import TO_READ, TO_WRITE, Right, allows, capability

OLD, NEW = b"a" * 32, b"b" * 32


@pytest.mark.parametrize("write", [False, True])
def test_a_capability_allows_only_its_chunk_and_right(write):
    shown = capability(OLD, 7, Right(write))
    assert allows(shown, [NEW, OLD], 7, TO_READ)
    assert allows(shown, [NEW, OLD], 7, TO_WRITE) == write
    assert not allows(shown, [NEW, OLD], 8, TO_READ)
    assert not allows(shown, [NEW], 7, TO_READ)


@pytest.mark.parametrize("wrong", [b"", b"x", bytes(16), capability(OLD, 7, Right.READ_WRITE)[:-1]])
def test_an_invalid_capability_allows_nothing(wrong):
    assert not allows(wrong, [NEW, OLD], 7, TO_READ)
    assert not allows(wrong, [], 7, TO_READ)
