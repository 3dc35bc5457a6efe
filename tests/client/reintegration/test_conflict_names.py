"""The names of conflict copies."""

import subprocess

import pytest
from tidefs.client.merge.conflict_names import conflict_name, is_conflict_name
from tidefs.fs.limits import NAME_MAX_BYTES


@pytest.mark.parametrize("name", [b"main", b"v1.2", b"x" * 255])
def test_a_copy_of_a_reference_is_a_valid_reference(name):
    copy = conflict_name(name, "my host..lan", "2026-12-21-143005", 2, is_ref=True)
    assert len(copy) <= NAME_MAX_BYTES
    subprocess.run(["git", "check-ref-format", b"refs/heads/" + copy], check=True)


def test_bytes_that_are_not_utf_8_stay():
    assert conflict_name(b"caf\xe9.txt", "h", "d", 1) == b"caf\xe9 (conflict, h d).txt"


def test_a_long_name_keeps_whole_characters_and_space_for_a_suffix():
    copy = conflict_name("é".encode() * 127, "h", "d", 1, reserved=len("-journal"))
    assert len(copy + b"-journal") <= NAME_MAX_BYTES
    assert copy.decode().endswith("é (conflict, h d)")


def test_a_conflict_name_is_recognised():
    assert not is_conflict_name(b"conflict.txt")
    for is_ref in (False, True):
        assert is_conflict_name(conflict_name(b"a" * 255, "laptop", "2026-12-21", 2, is_ref=is_ref))
