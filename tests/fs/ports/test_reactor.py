"""The reactor serves descriptors without tasks, and does not starve trio."""

import socket
import threading
from functools import partial

import pytest
import trio
import trio.testing
from tidefs.fs.ports import reactor
from tidefs.fs.ports.rounds import at_end_of_round


@pytest.fixture
def pair():
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    with ours, theirs:
        yield ours, theirs


class Steps(trio.abc.Instrument):
    count = 0

    def before_task_step(self, task):
        self.count += 1


async def test_incoming_data_is_handled_without_a_task(pair):
    """This fails when trio changes the private names that the reactor uses."""
    ours, theirs = pair
    steps, numbers = Steps(), []

    def ready():
        numbers.append(ours.recv(1)[0])
        theirs.send(bytes([numbers[-1] + 1]))
        return numbers[-1] < 100

    theirs.send(b"\0")
    trio.lowlevel.add_instrument(steps)
    await reactor.wait_readable(ours.fileno(), ready)
    assert numbers == list(range(101))
    assert steps.count < 10


async def test_a_task_reads_if_the_private_names_of_trio_are_missing(pair, monkeypatch):
    ours, theirs = pair

    def renamed(self):
        raise AttributeError("runq")

    monkeypatch.setattr(reactor._Reactor, "__init__", renamed)
    theirs.send(b"x")
    await reactor.wait_readable(ours.fileno(), pytest.fail)
    assert ours.recv(1) == b"x"


async def test_an_always_readable_descriptor_does_not_starve_trio(pair):
    ours, theirs = pair
    theirs.send(b"never read")
    other, sender = socket.socketpair()
    with other, sender:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reactor.wait_readable, ours.fileno(), lambda: True)
            await trio.sleep(0.001)  # a deadline
            await trio.lowlevel.checkpoint()  # a task that can run
            await trio.to_thread.run_sync(threading.get_ident)  # a thread
            sender.send(b"x")
            await trio.lowlevel.wait_readable(other)  # a descriptor of trio's own
            await trio.lowlevel.wait_writable(ours)  # a descriptor that both use
            nursery.cancel_scope.cancel()


async def test_a_function_wakes_a_task_and_sets_a_deadline(pair):
    ours, theirs = pair
    woken, scope = trio.Event(), trio.CancelScope()

    def ready():
        if ours.recv(1) == b"w":
            woken.set()
        else:
            scope.deadline = trio.current_time() + 0.001
        return True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.wait_readable, ours.fileno(), ready)
        theirs.send(b"w")
        await woken.wait()
        theirs.send(b"d")
        with scope:
            await trio.sleep_forever()
        nursery.cancel_scope.cancel()


async def test_the_task_gets_the_error_of_its_function(pair):
    ours, theirs = pair
    theirs.send(b"x")
    with pytest.raises(ZeroDivisionError):
        await reactor.wait_readable(ours.fileno(), lambda: 1 / 0)
    await reactor.wait_readable(ours.fileno(), lambda: False)


@pytest.mark.parametrize("goes_on", [False, True])
async def test_nothing_is_called_after_a_cancellation(pair, goes_on):
    ours, theirs = pair
    calls = []

    def ready():
        calls.append(scope.cancel())
        return goes_on

    theirs.send(b"never read")
    with trio.CancelScope() as scope:
        await reactor.wait_readable(ours.fileno(), ready)
    await trio.testing.wait_all_tasks_blocked()
    assert scope.cancelled_caught
    assert len(calls) == 1


async def test_descriptors_that_are_ready_together_share_a_round_and_may_close_each_other():
    pairs = [socket.socketpair() for _ in range(3)]
    log = []

    def ready():
        log.append("ready")
        assert at_end_of_round(lambda: log.append("end"))
        if len(log) == 2:
            for ours, _ in pairs:
                reactor.notify_closing(ours.fileno())
                ours.close()
        return True

    async def watch(ours):
        with pytest.raises(trio.ClosedResourceError):
            await reactor.wait_readable(ours.fileno(), ready)

    async with trio.open_nursery() as nursery:
        for ours, _ in pairs:
            nursery.start_soon(watch, ours)
        await trio.testing.wait_all_tasks_blocked()
        for _, theirs in pairs:
            theirs.send(b"x")
            theirs.close()
    assert log == ["ready", "ready", "end", "end"]


@pytest.mark.parametrize("other", ["descriptor", "task", "deadline"])
async def test_a_watch_catches_up_before_anything_else_runs(pair, other):
    ours, theirs = pair
    second, sender = socket.socketpair()
    events, woken = [], trio.Event()

    def ready():
        events.append(ours.recv(1))
        if len(events) < 3:
            theirs.send(b"x")
        elif other == "descriptor":
            sender.send(b"y")
        elif other == "task":
            woken.set()
        else:
            scope.deadline = trio.current_time() + 0.001
        return True

    def second_ready():
        events.append(second.recv(1))
        woken.set()
        return False

    with second, sender:
        async with trio.open_nursery() as nursery:
            catch_up = partial(events.append, "caught up")
            nursery.start_soon(reactor.wait_readable, ours.fileno(), ready, catch_up)
            nursery.start_soon(reactor.wait_readable, second.fileno(), second_ready)
            await trio.testing.wait_all_tasks_blocked()
            theirs.send(b"x")
            with trio.CancelScope() as scope:
                await woken.wait()
            assert events == [*[b"x"] * 3, "caught up", *[b"y"] * (other == "descriptor")]
            nursery.cancel_scope.cancel()
