"""A tree on a metaserver with access control, and the requests of a limited machine."""

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta, modlog
from tidefs.fs.messages.access import Access, AddAccess
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.hello import CLIENT
from tidefs.fs.ports.network import Principal
from tidefs.tests.metaserver.live import CLUSTER, Client

ANNA = 1000
USER = Access(20, "user", uid=ANNA, groups=[ANNA])


class Tree:
    """``/top/inner/file`` and ``/beside/outside``, owned by root and accessible to all users."""

    def __init__(self, metaserver):
        self.server = metaserver
        self.owner = metaserver.owner

    async def grow(self):
        self.top = await self.directory(b"top")
        self.inner = await self.directory(b"inner", self.top)
        self.beside = await self.directory(b"beside")
        self.file = await self.owner.create("file", parent=self.inner)
        self.outside = await self.owner.create("outside", parent=self.beside)
        for file in (self.file, self.outside):
            await self.chmod(file, 0o666)
        return self

    async def directory(self, name, parent=1, mode=0o777):
        made = await self.owner.change(meta.MakeDirectory(parent, name, mode, 0, 0))
        return made.attributes.inode

    async def chmod(self, inode, mode):
        await self.owner.change(meta.SetAttributes(inode, mode=mode))

    async def machine(self, access=USER, kind=Client):
        await self.owner.change(AddAccess(access))
        self.server.network.principal = Principal(CLUSTER, CLIENT, access.number)
        client = kind(self.server)
        await client.open_session()
        return client

    async def limited_to(self, directory):
        return await self.machine(Access(21, "subtree", volume=-directory))


@pytest.fixture
async def tree(server):
    return await Tree(server).grow()


async def error(client, request):
    """The code of the refusal, or None."""
    try:
        await (client.change if isinstance(request, meta.Change) else client.call)(request)
    except TideError as refusal:
        return refusal.code
    return None


def read(inode):
    return meta.GetContent(inode, 0)


def create(parent):
    return meta.Create(parent, b"new", Kind.FILE, 0o644, ANNA, ANNA, 0, True, False)


def made(request, inode=0):
    return modlog.BatchedChange(request.METHOD, list(to_wire(request)), 1, 0, inode)
