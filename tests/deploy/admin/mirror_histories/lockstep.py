"""Threads that never run beside the event loop, so that virtual time stays deterministic.

A thread runs only while the loop waits for it, and hands each asynchronous call back to the task
that has started it.
"""

import threading
from queue import SimpleQueue

import outcome

_own = threading.local()


async def run_in_thread(work, *arguments, **_options):
    """In place of ``trio.to_thread.run_sync``."""
    calls, replies = SimpleQueue(), SimpleQueue()

    def main():
        _own.queues = calls, replies
        calls.put(outcome.capture(work, *arguments))

    threading.Thread(target=main, daemon=True).start()
    while not isinstance(call := calls.get(), outcome.Outcome):
        replies.put(await outcome.acapture(*call))
    return call.unwrap()


def run_in_loop(work, *arguments):
    """In place of ``trio.from_thread.run`` and ``trio.run``."""
    calls, replies = _own.queues
    calls.put((work, *arguments))
    return replies.get().unwrap()
