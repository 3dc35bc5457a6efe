"""The offsets of listings that are read without a handle."""

import sys

import pytest
from tidefs.client.fuse.offsets import END, UNLIMITED, offset_of, position_of


@pytest.mark.parametrize("cookie", [1, 3, 1_000, (1 << 27) - 1])
@pytest.mark.parametrize("left", [1, 2, 255, 256, UNLIMITED - 1])
def test_an_offset_holds_the_cookie_and_the_number_of_entries_left(cookie, left):
    offset = offset_of(cookie, left)
    assert END < offset < 1 << 63
    assert position_of(offset) == (cookie, left)


@pytest.mark.parametrize(("cookie", "left"), [(7, sys.maxsize), (1 << 50, 1_000)])
def test_a_number_that_does_not_fit_is_omitted(cookie, left):
    assert position_of(offset_of(cookie, left)) == (cookie, None)


def test_all_listings_end_at_the_same_offset():
    assert offset_of(5, 0) == offset_of(500, 0) == END


def test_the_offsets_of_small_directories_have_31_bits():
    assert offset_of(65_535, 1_023) < 1 << 31
