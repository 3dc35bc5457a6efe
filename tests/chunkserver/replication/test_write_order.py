"""The ordering of writes, and retries."""

import pytest
from tidefs.chunkserver.replication import write_order
from tidefs.chunkserver.replication.write_order import ReplyCache, WriteOrder
from tidefs.fs.errors import Code, TideError


def refused(call, *arguments) -> Code:
    with pytest.raises(TideError) as caught:
        call(*arguments)
    return caught.value.code


def test_serials_begin_at_one_with_each_version_and_have_no_gaps():
    orders = WriteOrder()
    orders.begin(7, 10)
    assert [orders.take(7, 10, serial) for serial in (1, 0, 3)] == [1, 2, 3]
    assert refused(orders.take, 7, 10, 3) is Code.OUT_OF_ORDER
    assert refused(orders.take, 7, 10, 5) is Code.OUT_OF_ORDER
    assert orders.take(7, 10, 4) == 4, "what is refused does not count"
    orders.begin(7, 11)
    assert refused(orders.take, 7, 10, 5) is Code.OUT_OF_ORDER
    assert orders.take(7, 11, 0) == 1


def test_a_repeated_grant_does_not_reset_the_serial():
    orders = WriteOrder()
    orders.begin_unless_known(7, 10)
    orders.take(7, 10, 0)
    orders.begin_unless_known(7, 10)
    assert orders.take(7, 10, 0) == 2
    orders.begin_unless_known(7, 11)
    assert orders.take(7, 11, 0) == 1


def test_writes_are_refused_without_a_known_write_order():
    orders = WriteOrder()
    assert refused(orders.take, 7, 10, 0) is Code.OUT_OF_ORDER
    orders.begin(7, 10)
    orders.end(7)
    assert refused(orders.take, 7, 10, 1) is Code.OUT_OF_ORDER
    orders.end(7)


def test_an_evicted_chunk_refuses_writes_as_after_a_restart(monkeypatch):
    monkeypatch.setattr(write_order, "CHUNKS_MAX", 2)
    orders = WriteOrder()
    for handle in (1, 2):
        orders.begin(handle, 10)
    orders.take(1, 10, 1)
    orders.begin(3, 10)
    assert refused(orders.take, 2, 10, 1) is Code.OUT_OF_ORDER
    assert orders.take(1, 10, 2) == 2


def test_the_reply_cache_is_bounded():
    answers: ReplyCache[str] = ReplyCache(count_max=2)
    for number in range(3):
        answers.put((number, 0), str(number))
    assert answers.get((0, 0)) is None
    assert answers.get((2, 0)) == "2"


def test_a_token_is_refused_once_a_higher_one_was_seen():
    orders = WriteOrder()
    orders.begin(7, 10)
    orders.check_fence(7, 10, 5)
    orders.take(7, 10, 0, 5)
    orders.take(7, 10, 0, 9)
    orders.take(7, 10, 0, 6)  # ``take`` relies on an earlier check of the token
    with pytest.raises(TideError, match="with 9") as caught:
        orders.check_fence(7, 10, 8)
    assert caught.value.code is Code.FENCED
    orders.check_fence(7, 10, 9)
    orders.check_fence(7, 10, 0)  # a write without a lock
    orders.check_fence(8, 10, 1)  # another chunk


def test_a_token_applies_to_one_version_and_still_fences_older_ones():
    orders = WriteOrder()
    orders.begin(7, 10)
    orders.take(7, 10, 0, 9)
    orders.begin(7, 11)
    orders.check_fence(7, 11, 8)  # the grant is newer than the recorded token
    orders.take(7, 11, 0, 8)
    assert refused(orders.check_fence, 7, 11, 7) is Code.FENCED
    assert refused(orders.check_fence, 7, 10, 8) is Code.FENCED
    orders.check_fence(7, 10, 9)
    orders.check_fence(7, 12, 1)  # an unknown version
