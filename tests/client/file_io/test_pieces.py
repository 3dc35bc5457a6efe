"""Write batching: every dirty byte is sent exactly once, within the limits of a request."""

from hypothesis import given
from hypothesis import strategies as st
from tidefs.client.cache.intervals import IntervalSet
from tidefs.client.file_io.dirty_ranges import (
    WRITE_RANGES_MAX,
    WRITE_SCATTERED_MAX_BYTES,
    write_batches,
)
from tidefs.fs.limits import CHUNK_BYTES, FRAME_PAYLOAD_MAX_BYTES

places = st.one_of(
    st.integers(0, 1 << 20),
    st.integers(CHUNK_BYTES - 50, CHUNK_BYTES + 50),
    st.integers(0, 1 << 28),
)
lengths = st.one_of(st.integers(1, 5000), st.integers(1, 3 * FRAME_PAYLOAD_MAX_BYTES))


@given(st.lists(st.tuples(places, lengths), max_size=80))
def test_every_byte_is_sent_once_within_the_request_limits(written):
    dirty = IntervalSet((start, start + length) for start, length in written)
    groups = list(write_batches(dirty))
    assert IntervalSet(piece for group in groups for piece in group) == dirty
    assert sum(end - start for group in groups for start, end in group) == dirty.bytes
    for group in groups:
        total = sum(end - start for start, end in group)
        assert len(group) <= WRITE_RANGES_MAX
        assert total <= WRITE_SCATTERED_MAX_BYTES or len(group) == 1
        assert total <= FRAME_PAYLOAD_MAX_BYTES
        assert len({at // CHUNK_BYTES for start, end in group for at in (start, end - 1)}) == 1


def test_small_writes_are_batched():
    dirty = IntervalSet((number * 100_000, number * 100_000 + 10) for number in range(300))
    assert [len(group) for group in write_batches(dirty)] == [256, 44]
