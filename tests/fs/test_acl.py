"""POSIX ACLs: their format, and their relation to mode bits (acl(5))."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.errors import Code, TideError


def a_list(*entries):
    """Build an ACL from (tag, permissions[, id]) tuples."""
    return tuple(AclEntry(Tag(tag), *rest) for tag, *rest in entries)


OWNER, USER, GROUP, NAMED, MASK, OTHER = Tag
MINIMAL = a_list((OWNER, 6), (GROUP, 4), (OTHER, 4))
FULL = a_list((OWNER, 7), (USER, 5, 10), (GROUP, 5), (NAMED, 7, 20), (MASK, 6), (OTHER, 1))


def packed(*entries, version=2):
    body = b"".join(struct.pack("<HHI", *entry) for entry in entries)
    return struct.pack("<I", version) + body


NONE = 0xFFFFFFFF
BASE = ((1, 6, NONE), (4, 4, NONE), (32, 4, NONE))


def test_the_format_is_the_kernels():
    assert acl.encode(MINIMAL) == packed(*BASE)
    assert acl.encode(MINIMAL) == bytes.fromhex(
        "02000000 01000600ffffffff 04000400ffffffff 20000400ffffffff"
    )


@pytest.mark.parametrize("value", [MINIMAL, FULL, ()])
def test_encoding_round_trips(value):
    assert acl.decode(acl.encode(value)) == value
    assert acl.decode(memoryview(acl.encode(value))) == value


def test_the_id_of_an_unnamed_entry_is_ignored():
    assert acl.decode(packed((1, 6, 0), (4, 4, 5), (32, 4, 0))) == MINIMAL


@pytest.mark.parametrize(
    ("value", "word"),
    [
        (b"", "whole number"),
        (b"\2\0\0", "whole number"),
        (packed(*BASE) + b"x", "whole number"),
        (packed(*BASE, version=1), "version is 1"),
        (packed((1, 6, NONE), (3, 4, NONE), (32, 4, NONE)), "tag 0x3"),
        (packed((1, 8, NONE), *BASE[1:]), "more than rwx"),
        (packed(*BASE[:2]), "0 entries OTHER"),
        (packed(*BASE[1:]), "0 entries USER_OBJ"),
        (packed(BASE[0], BASE[2]), "0 entries GROUP_OBJ"),
        (packed(BASE[0], *BASE), "2 entries USER_OBJ"),
        (packed(BASE[1], BASE[0], BASE[2]), "not in order"),
        (packed(BASE[0], (2, 4, 9), *BASE[1:]), "exactly one mask"),
        (packed(*BASE[:2], (16, 4, NONE), (16, 4, NONE), BASE[2]), "exactly one mask"),
        (packed(BASE[0], (2, 4, NONE), BASE[1], (16, 4, NONE), BASE[2]), "no id"),
        (packed(BASE[0], (2, 4, 9), (2, 6, 9), BASE[1], (16, 4, 0), BASE[2]), "named twice"),
    ],
)
def test_invalid_acls_are_rejected(value, word):
    with pytest.raises(TideError) as caught:
        acl.decode(value)
    assert caught.value.code is Code.INVALID
    assert word in caught.value.detail


def test_a_user_and_a_group_may_have_the_same_id():
    value = packed(BASE[0], (2, 4, 9), BASE[1], (8, 4, 9), (16, 4, NONE), BASE[2])
    assert [entry.id for entry in acl.decode(value) if entry.id != NONE] == [9, 9]


def test_the_mode_bits_of_an_acl():
    assert acl.mode_bits(MINIMAL) == 0o644
    assert acl.mode_bits(FULL) == 0o761, "the group's bits are the mask"
    assert acl.is_minimal(MINIMAL)
    assert not acl.is_minimal(FULL)
    assert not acl.is_minimal(a_list((OWNER, 6), (GROUP, 4), (MASK, 4), (OTHER, 4)))


def test_chmod_changes_the_mask_where_there_is_one():
    assert acl.with_mode(MINIMAL, 0o4751) == a_list((OWNER, 7), (GROUP, 5), (OTHER, 1))
    assert acl.with_mode(FULL, 0o640) == a_list(
        (OWNER, 6), (USER, 5, 10), (GROUP, 5), (NAMED, 7, 20), (MASK, 4), (OTHER, 0)
    )


def test_the_umask_applies_without_a_default_acl():
    assert acl.initial_permissions(0o2777, 0o027, None, is_directory=True) == (0o2750, None, None)
    assert acl.initial_permissions(0o4666, 0o7777, None, is_directory=False).mode == 0o4000, (
        "only permissions"
    )
    assert acl.initial_permissions(0o666, 0o022, (), is_directory=False).mode == 0o644, (
        "an empty list is none"
    )


def test_the_umask_is_ignored_with_a_default_acl():
    initial_permissions = acl.initial_permissions(0o666, 0o077, FULL, is_directory=False)
    assert initial_permissions.mode == 0o660
    assert initial_permissions.default is None
    assert initial_permissions.access == a_list(
        (OWNER, 6), (USER, 5, 10), (GROUP, 5), (NAMED, 7, 20), (MASK, 6), (OTHER, 0)
    )


def test_a_directory_inherits_the_default_acl():
    initial_permissions = acl.initial_permissions(0o1777, 0o077, FULL, is_directory=True)
    assert (initial_permissions.mode, initial_permissions.access, initial_permissions.default) == (
        0o1761,
        FULL,
        FULL,
    )


def test_a_minimal_default_acl_sets_only_the_mode():
    initial_permissions = acl.initial_permissions(
        0o666, 0, a_list((OWNER, 7), (GROUP, 4), (OTHER, 0)), is_directory=False
    )
    assert initial_permissions == (0o640, None, None)


def test_setuid_and_setgid_are_cleared():
    assert acl.without_privileges(0o6777) == 0o777
    assert acl.without_privileges(0o6767) == 0o2767, "no group execute: mandatory locking"
    assert acl.without_privileges(0o1755) == 0o1755


named = st.lists(
    st.tuples(st.sampled_from([USER, NAMED]), st.integers(0, 7), st.integers(0, 5)),
    unique_by=lambda entry: (entry[0], entry[2]),
    max_size=4,
)
bits = st.integers(0, 7)


@st.composite
def lists(draw):
    entries = [(OWNER, draw(bits)), (GROUP, draw(bits)), (OTHER, draw(bits)), *draw(named)]
    if len(entries) > 3 or draw(st.booleans()):
        entries.append((MASK, draw(bits)))
    return a_list(*sorted(entries, key=lambda entry: entry[0]))


@given(lists(), st.integers(0, 0o7777), st.integers(0, 0o777), st.booleans())
def test_acl_and_mode_agree(value, mode, umask, is_directory):
    assert acl.decode(acl.encode(value)) == value
    assert acl.mode_bits(acl.with_mode(value, mode)) == mode & 0o777
    initial_permissions = acl.initial_permissions(mode, umask, value, is_directory=is_directory)
    assert initial_permissions.mode & 0o777 == mode & acl.mode_bits(value), (
        "never more than either allows"
    )
    assert initial_permissions.mode & ~0o777 == mode & ~0o777
    if initial_permissions.access is not None:
        assert acl.mode_bits(initial_permissions.access) == initial_permissions.mode & 0o777
        assert acl.decode(acl.encode(initial_permissions.access)) == initial_permissions.access
