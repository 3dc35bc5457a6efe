"""Random operations of one mount on an intermittent link, compared with a local disk model.

No other client changes anything, so programs must see no difference, and the servers must end up
with the same tree.
"""

import os
import random

import pytest
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import checksum
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import INLINE_MAX_BYTES
from tidefs.fs.messages.meta import RenameFlags
from tidefs.tests.client.disconnected.cut_link import ME, ROOT, Order, State, on_a_link
from tidefs.tests.client.disconnected.offline import check_derived_records
from tidefs.tests.depth import deep

NAMES = [b"a", b"b", b"c", b"d", b"e"]
SIZES = [0, 1, 9, 300, INLINE_MAX_BYTES, INLINE_MAX_BYTES + 9]


class File:
    """A file of the model."""

    def __init__(self):
        self.content = b""
        self.mode = 0o644


def shown(content, mode):
    """Return a short summary of a file."""
    return len(content), content[:3], checksum(content), mode


class Run:
    """The mount and the model. A directory is a dict."""

    def __init__(self, mount, seed):
        self.mount = mount
        self.random = random.Random(seed)
        self.root = {}
        self.opened = []
        self.trace = []

    def place(self):
        """Pick a random directory and name; return the directory's path, the directory, the
        name."""
        names, directory = [], self.root
        while self.random.random() < 0.4:
            below = [name for name, one in directory.items() if isinstance(one, dict)]
            if not below:
                break
            names.append(self.random.choice(below))
            directory = directory[names[-1]]
        return names, directory, self.random.choice(NAMES)

    async def inode(self, names):
        inode = ROOT
        for name in names:
            inode = (await self.mount.lookup(inode, name)).attributes.inode
        return inode

    async def attempt(self, expected, awaitable):
        """Return the result. ``expected`` is the error code if the operation must fail."""
        try:
            result = await awaitable
        except TideError as error:
            if error.code is not expected:
                raise
            return None
        assert expected is None, expected
        return result

    # --- steps

    async def write(self):
        names, directory, name = self.place()
        there = directory.get(name)
        flags = os.O_RDWR | self.random.choice([0, os.O_TRUNC, os.O_APPEND])
        if any(one[0] is there for one in self.opened):
            flags &= ~os.O_TRUNC  # open handles would still see the old contents
        parent = await self.inode(names)
        if isinstance(there, dict):
            await self.attempt(
                Code.IS_A_DIRECTORY, self.mount.create(parent, name, 0o644, flags, ME)
            )
            return
        if there is None:
            there = directory[name] = File()
            handle = (await self.mount.create(parent, name, 0o644, flags, ME))[1].handle
        else:  # the kernel looks a name up before it creates it
            inode = (await self.mount.lookup(parent, name)).attributes.inode
            handle = (await self.mount.open(inode, flags)).handle
        if flags & os.O_TRUNC:
            there.content = b""
        self.opened.append((there, handle, flags))
        await self.write_more(self.opened[-1])
        if self.random.random() < 0.7:
            await self.close(self.opened[-1])

    async def write_more(self, which=None):
        if which is None and not self.opened:
            return
        file, handle, flags = which or self.random.choice(self.opened)
        data = bytes([self.random.randrange(1, 255)]) * self.random.choice(SIZES)
        offset = self.random.choice([0, len(file.content), len(file.content) + 3])
        if flags & os.O_APPEND:
            offset = len(file.content)
        await self.mount.write(handle, offset, data)
        if data:
            before = file.content.ljust(offset, b"\0")
            file.content = before[:offset] + data + before[offset + len(data) :]
        assert bytes(await self.mount.read(handle, 0, 1 << 30)) == file.content

    async def close(self, which=None):
        if which is None and not self.opened:
            return
        which = which or self.random.choice(self.opened)
        self.opened.remove(which)
        await self.mount.flush(which[1])
        await self.mount.release(which[1])

    async def fsync(self):
        if self.opened:
            await self.mount.fsync(self.random.choice(self.opened)[1], False)

    async def truncate(self):
        names, directory, name = self.place()
        there = directory.get(name)
        if isinstance(there, File) and not any(one[0] is there for one in self.opened):
            size = self.random.choice(SIZES)
            inode = await self.inode([*names, name])
            await self.mount.setattr(inode, NewAttributes(size=size, mode=0o600), None)
            there.content, there.mode = there.content[:size].ljust(size, b"\0"), 0o600
            await self.mount.read_file(inode)  # the truncation dropped the file from the cache

    async def mkdir(self):
        names, directory, name = self.place()
        expected = Code.EXISTS if name in directory else None
        making = self.mount.mkdir(await self.inode(names), name, 0o755, ME)
        if await self.attempt(expected, making) is not None:
            directory[name] = {}

    async def remove(self):
        names, directory, name = self.place()
        there = directory.get(name)
        parent = await self.inode(names)
        if isinstance(there, dict):
            expected = Code.NOT_EMPTY if there else None
            await self.attempt(expected, self.mount.rmdir(parent, name))
        else:
            expected = Code.NO_ENTRY if there is None else None
            await self.attempt(expected, self.mount.unlink(parent, name))
        if expected is None:
            del directory[name]

    async def link(self):
        names, directory, name = self.place()
        there = directory.get(name)
        others, target, other = self.place()
        if isinstance(there, File):
            inode, parent = await self.inode([*names, name]), await self.inode(others)
            expected = Code.EXISTS if other in target else None
            await self.attempt(expected, self.mount.link(inode, parent, other))
            target.setdefault(other, there)

    async def rename(self):
        names, directory, name = self.place()
        others, target, other = self.place()
        moved, there = directory.get(name), target.get(other)
        exchanges = self.random.random() < 0.2
        if moved is None or [*others, other][: len(names) + 1] == [*names, name]:
            return
        if [*names, name][: len(others) + 1] == [*others, other]:
            return
        expected = None
        if exchanges:
            expected = Code.NO_ENTRY if there is None else None
        elif isinstance(there, dict) and isinstance(moved, File):
            expected = Code.IS_A_DIRECTORY
        elif isinstance(there, File) and isinstance(moved, dict):
            expected = Code.NOT_A_DIRECTORY
        elif isinstance(there, dict) and there:
            expected = Code.NOT_EMPTY
        flags = RenameFlags.EXCHANGE if exchanges else 0
        ends = await self.inode(names), name, await self.inode(others), other
        await self.attempt(expected, self.mount.rename(*ends, flags))
        if expected is None and moved is not there:
            if exchanges:
                directory[name] = there
            else:
                del directory[name]
            target[other] = moved

    async def look(self):
        assert await self.tree(ROOT) == self.expected()

    async def move(self):
        """Change the connectivity state, or try to."""
        mount = self.mount
        if mount.servers.state is State.CONNECTED and self.random.random() < 0.3:
            mount.servers.connectivity.order = Order.WEAK
            await mount.reaches(State.WEAK)
        elif mount.servers.state is State.CONNECTED:
            await mount.leave(expires=self.random.random() < 0.5)
        else:
            mount.servers.connectivity.order = Order.NONE
            await mount.come_back()

    # --- comparing

    async def tree(self, inode):
        found, cookie = {}, 0
        handle = (await self.mount.opendir(inode)).handle
        while entries := await self.mount.readdir(handle, cookie):
            for entry, _ in entries:
                assert entry.name not in found
                known = (await self.mount.lookup(inode, entry.name)).attributes
                if known.kind is Kind.DIRECTORY:
                    found[entry.name] = await self.tree(known.inode)
                else:
                    content = await self.mount.read_file(known.inode)
                    found[entry.name] = shown(content, known.mode)
            cookie = entries[-1][0].cookie
        self.mount.vfs.releasedir(handle)
        return found

    def expected(self, directory=None):
        """The model in the form of ``tree``."""
        return {
            name: self.expected(one) if isinstance(one, dict) else shown(one.content, one.mode)
            for name, one in (self.root if directory is None else directory).items()
        }

    def there(self, cluster, directory=ROOT):
        """Return the tree on the servers."""
        found = {}
        for entry in cluster.state.listing(directory, 0, 1000).entries:
            known = entry.attributes
            if known.kind is Kind.DIRECTORY:
                found[entry.name] = self.there(cluster, known.inode)
            else:
                found[entry.name] = shown(cluster.content(known.inode), known.mode)
        return found


STEPS = [
    "write",
    "write",
    "write_more",
    "close",
    "fsync",
    "truncate",
    "mkdir",
    "remove",
    "link",
    "rename",
    "look",
    "move",
]


@pytest.mark.parametrize("seed", range(deep(12)))
async def test_the_mount_behaves_like_a_local_disk(autojump_clock, cluster, seed):
    async with on_a_link(cluster) as mount:
        run = Run(mount, seed)
        await run.look()
        for _ in range(60):
            step = run.random.choice(STEPS)
            run.trace.append((step, mount.servers.state.value))
            await getattr(run, step)()
            check_derived_records(mount.local.tree)
        while run.opened:
            await run.close()
        if mount.servers.state is not State.CONNECTED:
            await run.move()
        await run.look()
        assert run.there(cluster) == run.expected()
        assert list(mount.local.conflicts.all()) == []
