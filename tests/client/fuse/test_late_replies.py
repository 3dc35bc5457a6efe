"""The threads that must process their replies before a kernel cache is invalidated."""

import threading

import trio
from tidefs.client.fuse import late_replies
from tidefs.client.fuse.late_replies import (
    CREATE_TTL_MS,
    LOOKUPS_MAX,
    CreatedFiles,
    RepeatedLookups,
)

FILE, OTHER, DIRECTORY = 7, 8, 9


async def test_a_thread_that_has_processed_its_reply_is_not_waited_for(autojump_clock):
    made = CreatedFiles()
    done, told = threading.Event(), threading.Event()
    numbers = []

    def maker():
        numbers.append(threading.get_native_id())
        told.set()
        done.wait()

    thread = threading.Thread(target=maker)
    thread.start()
    try:
        told.wait()
        assert made.note(FILE, numbers[0]) == CREATE_TTL_MS
        assert made.creators.get(FILE, 0) == numbers[0]
        assert made.has_any([OTHER, FILE])
        await made.wait_processed(OTHER)
        await made.wait_processed(FILE)  # the thread waits for something else
        assert not made.creators.get(FILE, 0)
    finally:
        done.set()
        thread.join()


async def test_a_thread_that_runs_is_waited_for(monkeypatch):
    made, heard = CreatedFiles(), trio.Event()
    monkeypatch.setattr(
        "tidefs.client.fuse.late_replies.wait_processed", lambda thread: heard.wait()
    )
    made.note(FILE, 1)
    with trio.move_on_after(0.01) as timeout:
        await made.wait_processed(FILE)
    assert timeout.cancelled_caught
    heard.set()
    await made.wait_processed(FILE)
    assert not made.has_any([FILE])


def test_one_file_for_each_thread():
    made = CreatedFiles()
    made.note(FILE, 5)
    assert made.note(OTHER, 5) == CREATE_TTL_MS
    assert (made.creators.get(FILE, 0), made.creators.get(OTHER, 0)) == (0, 5)


def test_nothing_is_cached_for_a_thread_that_cannot_be_inspected():
    made = CreatedFiles()
    made.note(FILE, 5)
    assert made.note(OTHER, 0) == 0
    assert (made.creators.get(FILE, 0), made.creators.get(OTHER, 0)) == (5, 0)


def test_a_thread_that_has_processed_its_reply_frees_its_slot(monkeypatch):
    looking, deaf = RepeatedLookups(), set(range(1, LOOKUPS_MAX + 1))
    monkeypatch.setattr(late_replies, "has_processed", lambda thread: thread not in deaf)
    assert not looking.note(DIRECTORY, 0), "nothing can be known of it"
    assert all(looking.note(DIRECTORY, thread) for thread in deaf)
    assert not looking.note(DIRECTORY, 1_000)
    assert looking.note(DIRECTORY, 1)
    deaf.remove(5)
    assert looking.note(DIRECTORY, 1_000)
