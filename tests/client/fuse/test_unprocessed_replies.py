"""The threads that must process their replies before a kernel cache is invalidated."""

from types import SimpleNamespace

import pytest
import trio
from tidefs.client.fuse.unprocessed_replies import (
    CREATE_TTL_MS,
    LOOKUPS_MAX,
    CreatedFiles,
    KernelReplies,
    RepeatedLookups,
)
from tidefs.fs.limits import KERNEL_LEASE_MARGIN_MS

FILE, OTHER, DIRECTORY = 7, 8, 9
THREAD = 1 << 23


def replies(is_idle=lambda thread: False):
    return KernelReplies(SimpleNamespace(is_idle=is_idle), {})


@pytest.mark.parametrize("proof", ["sleep", "request", None])
async def test_a_creator_is_waited_for_until_a_proof_or_the_margin(autojump_clock, proof):
    tracked = replies(lambda thread: proof == "sleep")
    made = CreatedFiles(tracked)
    assert made.note(FILE, THREAD) == CREATE_TTL_MS
    assert made.has_any([OTHER, FILE])
    if proof == "request":
        del tracked.unprocessed[THREAD]
    await made.wait_processed(FILE)
    assert not made.has_any([FILE])
    assert round(trio.current_time(), 2) == (0 if proof else KERNEL_LEASE_MARGIN_MS / 1000)


async def test_one_file_for_each_thread():
    made = CreatedFiles(replies())
    made.note(FILE, 5)
    assert made.note(OTHER, 5) == CREATE_TTL_MS
    assert (made.creators.get(FILE, 0), made.creators.get(OTHER, 0)) == (0, 5)


async def test_nothing_is_cached_for_a_thread_that_cannot_be_inspected():
    made = CreatedFiles(replies())
    made.note(FILE, 5)
    assert made.note(OTHER, 0) == 0
    assert (made.creators.get(FILE, 0), made.creators.get(OTHER, 0)) == (5, 0)


async def test_a_thread_that_has_processed_its_reply_frees_its_slot():
    deaf = set(range(1, LOOKUPS_MAX + 1))
    looking = RepeatedLookups(replies(lambda thread: thread not in deaf))
    assert not looking.note(DIRECTORY, 0), "nothing can be known of it"
    assert all(looking.note(DIRECTORY, thread) for thread in deaf)
    assert not looking.note(DIRECTORY, 1_000)
    assert looking.note(DIRECTORY, 1)
    deaf.remove(5)
    assert looking.note(DIRECTORY, 1_000)
