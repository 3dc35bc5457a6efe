"""Session semantics, compared with a minimal model."""

import os

import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.limits import INLINE_MAX_BYTES, KIB
from tidefs.tests.depth import deep

ME = Caller(1000, 1000, 1, 0o022)
ROOT = 1

PLACES = st.integers(0, 5)
OFFSETS = st.sampled_from([0, 3, INLINE_MAX_BYTES, 300 * KIB])
STEPS = st.one_of(
    st.tuples(st.just("open"), st.integers(0, 1), st.booleans()),
    st.tuples(st.just("read"), PLACES),
    st.tuples(st.just("write"), PLACES, OFFSETS, st.integers(1, 9)),
    st.tuples(st.just("truncate"), PLACES, OFFSETS),
    st.tuples(st.just("fsync"), PLACES),
    st.tuples(st.just("close"), PLACES),
    st.tuples(st.just("stat"), st.integers(0, 1)),
)


class Copy:
    """The cached version that the processes of one mount share."""

    def __init__(self, content, version):
        self.content = content
        self.version = version
        self.changed = False


class Session:
    """One open file, and whether something was written through it."""

    def __init__(self, at, handle, copy, wrote):
        self.at = at
        self.handle = handle
        self.copy = copy
        self.wrote = wrote


class Run:
    """Two mounts and the model: one published version, and a cached version on each mount."""

    def __init__(self, mounts, inode, fsync_publishes):
        self.fsync_publishes = fsync_publishes
        self.mounts = mounts
        self.inode = inode
        self.content, self.version = b"", 1
        self.newest = [None, None]
        self.sessions = []

    async def open(self, at, empties):
        flags = os.O_RDWR | (os.O_TRUNC if empties else 0)
        handle = (await self.mounts[at].open(self.inode, flags)).handle
        copy = self.newest[at]
        if copy is None or (not copy.changed and copy.version != self.version):
            copy = self.newest[at] = Copy(self.content, self.version)
        if empties:
            copy.content, copy.changed = b"", True
        self.sessions.append(Session(at, handle, copy, empties))
        await self.read(-1)

    def session(self, place):
        return self.sessions[place % len(self.sessions)]

    async def read(self, place):
        session = self.session(place)
        found = await self.mounts[session.at].read(session.handle, 0, 1 << 30)
        assert bytes(found) == session.copy.content

    def wrote(self, session, content):
        session.copy.content = content
        session.copy.changed = session.wrote = True
        self.newest[session.at] = session.copy

    async def write(self, place, offset, number):
        session, data = self.session(place), bytes([number]) * 10 * number
        await self.mounts[session.at].write(session.handle, offset, data)
        before = session.copy.content.ljust(offset, b"\0")
        self.wrote(session, before[:offset] + data + before[offset + len(data) :])

    async def truncate(self, place, size):
        session, new = self.session(place), NewAttributes(size=size)
        await self.mounts[session.at].setattr(self.inode, new, session.handle)
        self.wrote(session, session.copy.content[:size].ljust(size, b"\0"))

    async def fsync(self, place):
        session = self.session(place)
        await self.mounts[session.at].fsync(session.handle, False)
        if self.fsync_publishes:
            session.wrote &= not session.copy.changed
            self.publish(session)

    def publish(self, session):
        if (copy := session.copy).changed:
            self.version += 1
            self.content, copy.version, copy.changed = copy.content, self.version, False
            self.newest[session.at] = copy

    async def close(self, place):
        """Publish if this handle wrote; the last close also publishes other handles' writes."""
        session = self.session(place)
        self.sessions.remove(session)
        await self.mounts[session.at].flush(session.handle)
        await self.mounts[session.at].release(session.handle)
        copy = session.copy
        is_last = all(other.copy is not copy for other in self.sessions)
        if session.wrote or is_last:
            self.publish(session)

    async def stat(self, at):
        copy = self.newest[at]
        content = copy.content if copy is not None and copy.changed else self.content
        known = await self.mounts[at].getattr(self.inode, None)
        assert known.attributes.size == len(content)

    async def finish(self):
        while self.sessions:
            await self.close(0)
        for at in (0, 1, 0):
            await self.open(at, False)
            await self.close(0)
        assert self.mounts[0].cluster.content(self.inode) == self.content


async def has_alone(mount):
    """Change the root until the mount holds its write lease, so that creations are written back."""
    while not mount.vfs.attributes.has_write_lease(ROOT):
        await mount.mknod(ROOT, b"first", Kind.FILE, 0o644, 0, ME)
        await mount.unlink(ROOT, b"first")
        await trio.sleep(0.1)


@settings(
    max_examples=deep(60),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(st.lists(STEPS, min_size=10, max_size=40), st.integers(0, 1000), st.booleans())
@pytest.mark.parametrize("write_back", [False, True])
def test_sessions_against_a_model(
    small, new_cluster, mount_on, write_back, script, seed, publishes
):
    async def main():
        cluster = new_cluster(seed)
        async with mount_on(
            cluster, "afs", "afs", write_back=write_back, fsync_publishes=publishes
        ) as mounts:
            if write_back:
                await has_alone(mounts[0])
            known, opened = await mounts[0].create(ROOT, b"file", 0o644, os.O_RDWR, ME)
            await mounts[0].release(opened.handle)
            run = Run(mounts, known.attributes.inode, publishes)
            for name, *arguments in script:
                if run.sessions or name in ("open", "stat"):
                    await getattr(run, name)(*arguments)
            await run.finish()

    with small():
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
