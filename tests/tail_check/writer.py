"""The writer's mount around the product's ``Tail``, after `client/modlog/tails.py`,
`client/file_io/push.py` and `client/modlog/replay.py`.

It has no clock: it goes on writing after its session has expired, until it chooses to notice.
"""

from msgspec.structs import replace
from tidefs.client.modlog.tail import Tail
from tidefs.fs.attributes import was_rewritten
from tidefs.fs.messages.meta import NewChunk, SetAttributes
from tidefs.fs.messages.tails import OpenTail

from .parts import FILE, HANDLE, SECOND, FrozenTail, commit
from .world import Write

OTHER_LETTERS = b"xyz"


def writer_steps(world, bounds, tails):
    """``tails``: see ``FrozenTail.of``."""
    writer = world.writer
    if writer is None:
        return
    if "crash" in world.faults:
        yield "crash", "the writer crashes", _without_grant(world)._replace(writer=None)
    if writer.writing is not None:
        yield from _reply_steps(world)
    if writer.known is not None and not writer.is_late:
        yield from _call_steps(world, bounds)
        yield from _flush_steps(world)
    if writer.session not in world.metadata.sessions:
        yield None, "the writer starts a new session", _expired(world)
    else:
        yield from _request_steps(world, tails)


def wants_grant(world):
    writer = world.writer
    if writer is None or writer.grant or writer.known is None or writer.is_late:
        return False
    is_alive = writer.session in world.metadata.sessions and writer.session != world.lapsed
    return is_alive and not writer.must_close and (writer.has_changes or writer.owed is not None)


def _tail_after(world, method, *arguments):
    tail = world.writer.tail
    return world if tail is None else world.with_writer(tail=tail.after(method, *arguments)[0])


def _without_grant(world):
    """See ``Pusher.lose``. Requests on their way still arrive."""
    writer = world.writer
    pushed, synced = min(writer.pushed, writer.committed), min(writer.synced, writer.committed)
    world = world.with_writer(grant=0, pushed=pushed, synced=synced)
    return world.with_each(lambda one: one._replace(is_granted=False, has_acknowledged=False))


# --- the application


def _call_steps(world, bounds):
    writer = world.writer
    if not writer.calls or writer.is_refused:
        return
    letter = bytes([ord("a") + bounds.calls - writer.calls])
    world = world.with_writer(calls=writer.calls - 1)
    if "append" in bounds.kinds:  # also by a second thread, during an fsync(2)
        yield None, f"the writer appends {letter}", _appended(world, letter)
    if writer.owed is not None:
        return
    if "log" in bounds.kinds:
        yield None, f"the writer appends {letter} and syncs", _syncing(_appended(world, letter))
    if "sync" in bounds.kinds and writer.synced < len(writer.data):
        yield None, "the writer syncs", _syncing(world)
    if "overwrite" in bounds.kinds and writer.writing is None and writer.staged is None:
        for at in range(writer.committed, len(writer.data)):
            yield None, f"the writer overwrites offset {at}", _overwritten(world, at)
    is_idle = not (writer.has_changes or writer.writing or writer.must_close)
    if "truncate" in bounds.kinds and is_idle and len(writer.data) > 1:
        yield from _truncation_steps(world, len(writer.data) - 1)


def _appended(world, letter):
    data = world.writer.data
    world = _tail_after(world, "written", len(data), len(data) + 1).with_writer(data=data + letter)
    return world.with_history(written=world.history.written | set(letter))


def _overwritten(world, at):
    writer = world.writer
    capital = writer.data[at : at + 1].upper()
    world = _tail_after(world, "written", at, at + 1).with_writer(
        data=writer.data[:at] + capital + writer.data[at + 1 :],
        pushed=min(at, writer.pushed),
        synced=min(at, writer.synced),
    )
    return world.with_history(written=world.history.written | set(capital))


def _syncing(world):
    return world.with_writer(owed=world.writer.data.replace(b".", b""))


def _returned(world):
    """The world after fsync(2) has returned."""
    data, owed = world.writer.data, world.writer.owed
    size = max(world.history.size, data.find(owed[-1:]) + 1)
    world = world.with_history(synced=world.history.synced | set(owed), size=size)
    return world.with_writer(owed=None)


def _returned_if_done(world):
    writer = world.writer
    is_done = writer.synced == writer.committed == len(writer.data)
    return _returned(world) if writer.owed is not None and is_done else world


def _truncation_steps(world, size):
    """The writer retains its grant and its tail, which is the worst that it could do."""
    writer, history = world.writer, world.history
    after, reply = world.after(SetAttributes(FILE, size=size), writer.session)
    if reply is not None:
        gone = {*writer.data[size:], *(at for one in world.current for at in one.data[size:])}
        after = after.with_history(
            written=history.written - gone,
            synced=history.synced - gone,
            size=size,
        ).with_writer(
            known=reply.attributes,
            data=writer.data[:size],
            pushed=size,
            synced=min(size, writer.synced),
            committed=size,
        )
        yield None, f"the writer truncates to {size}", after


# --- the chunkservers


def _flush_steps(world):
    writer = world.writer
    size = len(writer.data)
    if writer.writing is not None:
        return
    if "drop" in world.faults and writer.is_logged and writer.staged is None:
        yield "drop", "the writer drops its Commit", _dropped(_tail_after(world, "retire"))
    if not writer.grant:
        return
    if writer.owed is not None and writer.synced < size:
        world, end = _offer(world)
        write = Write(writer.grant, writer.synced, writer.data[writer.synced :], True, end)
        yield None, f"the writer sends {write}", _sent(world, write)
    elif writer.pushed < size:
        write = Write(writer.grant, writer.pushed, writer.data[writer.pushed :], False, None)
        yield None, f"the writer sends {write}", _sent(world, write)
    elif writer.has_changes and writer.staged is None and not writer.must_close:
        if has_unsynced_growth(writer):
            write = Write(writer.grant, writer.synced, writer.data[writer.synced :], True, None)
            yield None, f"the writer sends {write}", _sent(world, write)
        else:
            staged = size, writer.grant
            yield None, "the writer sends its Commit", world.with_writer(staged=staged)


def has_unsynced_growth(writer):
    """See `client/file_io/commit.py`."""
    return writer.synced < len(writer.data)


def _offer(world):
    """See ``_SyncedPush._offer``."""
    writer = world.writer
    tail, known, size = writer.tail, writer.known, len(writer.data)
    if tail is None or not writer.is_logged or writer.pushed > writer.synced:
        return world, None
    if not tail.record.covers(HANDLE, writer.grant, known.data_version, size):
        return world, None
    ranges = ((writer.synced, size),)
    tail, end = tail.after("offer", ranges, replace(known, size=size, mtime_ns=size))
    return world.with_writer(tail=tail), end


def _sent(world, write):
    world = world.with_writer(writing=write)
    return world.with_each(
        lambda one: one._replace(write=write) if one.is_granted and one.is_up else one
    )


def _reply_steps(world):
    write = world.writer.writing
    awaited = [one for one in world.replicas if one.is_granted and not one.has_acknowledged]
    if world.writer.grant and not awaited:
        yield None, "all replicas have acknowledged", _acknowledged(world, write)
    elif not world.writer.grant or any(one.write is None for one in awaited):
        yield None, "the write fails", _failed(world, write)
    elif "timeout" in world.faults:
        yield "timeout", "the write times out", _failed(world, write)


def _acknowledged(world, write):
    writer, end = world.writer, write.offset + len(write.data)
    synced = end if write.sync else writer.synced
    world = world.with_each(lambda one: one._replace(has_acknowledged=False))
    world = world.with_writer(writing=None, pushed=end, synced=synced)
    if write.end is not None and writer.tail is not None:
        tail, may_return = writer.tail.after("acknowledged", is_complete=end == len(writer.data))
        world = world.with_writer(tail=tail)
        if may_return:
            return _returned(world)
    return _returned_if_done(world)


def _failed(world, write):
    world = _without_grant(world).with_writer(writing=None)
    return world if write.end is None else _tail_after(world, "retire")


def _dropped(world):
    """The uncommitted data is given up, and an fsync(2) in progress fails."""
    data = world.writer.data[: world.writer.committed]
    return _without_grant(world).with_writer(known=None, data=data, owed=None, is_refused=False)


# --- the leader


def _request_steps(world, tails):
    """A request and its reply are one step. It is also applied after the session has lapsed,
    because it may have been proposed before."""
    writer = world.writer
    if writer.staged is not None:
        yield _commit_step(world)
    if writer.must_close:
        after, _ = world.after(writer.tail.record.closing(), writer.session)
        yield None, "the writer closes its tail", after.with_writer(tail=None)
        if "unclosed" in world.faults and not writer.tail.record.is_ahead:
            yield "unclosed", "CloseTail fails", world.with_writer(tail=None)
    elif writer.writing is not None:
        return
    elif world.other_waits and world.lease == writer.session:
        yield from _recall_steps(world)
    elif writer.is_late or (writer.known is None and writer.calls):
        if _may_claim(world):
            yield None, "the writer gets the lease", _claimed(world)
    elif writer.calls and _needs_tail(writer) and (after := opened(world, tails)):
        # ``Tails.wanted`` sends at most one request for each fsync. Each tail has a new token, so
        # replacing one unusable tail with another, without that bound, would never end.
        is_progress = writer.tail is None or not _needs_tail(after.writer)
        if is_progress:
            yield None, "the writer opens a tail", after


def _commit_step(world):
    writer = world.writer
    size, version = writer.staged
    world, reply = world.with_writer(staged=None).after(commit(size, version), writer.session)
    if reply is None:
        world = _without_grant(_tail_after(world, "retire"))
        return None, "the Commit is refused", world.with_writer(is_refused=size == len(writer.data))
    predicted = replace(writer.known, size=size, data_version=writer.known.data_version + 1)
    world = _tail_after(world, "committed", writer.known, predicted).with_writer(
        known=reply.attributes, committed=size, pushed=max(size, writer.pushed), is_refused=False
    )
    return None, f"the size {size} is committed", _returned_if_done(world)


def _recall_steps(world):
    writer = world.writer
    if writer.tail is not None and writer.tail.record.is_usable:
        yield None, "the writer gets a recall", _tail_after(world, "retire")
    elif not writer.has_changes and writer.owed is None:
        yield None, "the writer returns its lease", world._replace(lease=0).with_writer(known=None)


def _needs_tail(writer):
    if not writer.grant:
        return False
    if writer.known is None or writer.tail is None:
        return writer.known is not None
    record, version = writer.tail.record, writer.known.data_version
    return not (record.is_ahead or record.covers(HANDLE, writer.grant, version, writer.committed))


def opened(world, tails):
    """The world after ``OpenTail``; None if that is refused."""
    session, chunk = world.writer.session, NewChunk(0, HANDLE, world.writer.grant)
    world, reply = world.after(OpenTail(FILE, chunk, []), session)
    if reply is None:
        return None
    return world.with_writer(tail=FrozenTail.of(Tail(FILE, session, chunk, reply), tails))


def _expired(world):
    """See ``Tails.expired``. Data outside the write-back log is reported as lost."""
    world = _tail_after(world, "retire").with_writer(session=SECOND, staged=None)
    writer = world.writer
    if not writer.is_logged:
        return _dropped(world).with_writer(tail=None)
    is_ahead = writer.tail is not None and writer.tail.record.is_ahead
    return world.with_writer(is_late=True, tail=writer.tail if is_ahead else None)


def _may_claim(world):
    session = world.writer.session
    is_recovering = world.task is not None and world.task.recovery is not None
    is_free = world.lease in (0, session) and not (world.other_waits or is_recovering)
    return is_free and session != world.lapsed and session not in world.metadata.hidden_from


def _claimed(world):
    writer, now = world.writer, world.metadata.file
    assert now.size >= world.history.size, "the writer sees the size go back"
    world = world._replace(lease=writer.session)
    if writer.is_late:
        return _replayed(_without_grant(world).with_writer(is_late=False, tail=None), writer)
    return _on_top(world, b"")


def _on_top(world, letters):
    now = world.metadata.file
    sizes = dict.fromkeys(("pushed", "synced", "committed"), now.size)
    return world.with_writer(known=now, data=b"." * now.size + letters, **sizes)


def _replayed(world, writer):
    """See ``Replay._learn_tails`` and ``Rule._change_contents``."""
    expected, now = writer.known, world.metadata.file
    ranges = [(writer.committed, len(writer.data))]
    if writer.tail is not None:
        kept = world.metadata.kept(FILE, writer.tail.record.token)
        record = writer.tail.after("closed", kept)[0].record
        expected, ranges = record.rebased(expected), record.unsynced(ranges)
    if not was_rewritten(expected, now):
        return world.with_writer(known=now)
    assert not world.history.written.isdisjoint(OTHER_LETTERS), "the recovery counts as a conflict"
    letters = b"".join(writer.data[start:end] for start, end in ranges)
    # The other letters are neither written again nor reported as lost, so they must be durable.
    taken = set(writer.data[writer.committed :]) - set(letters)
    if letters != letters.lower():  # only appends are merged; other data gets a conflict copy
        letters = b""
    world = _on_top(world, letters).with_history(synced=world.history.synced | taken)
    if writer.owed is None:
        return world
    owed = bytes(one for one in writer.owed if one in letters)
    return world.with_writer(owed=owed or None)
