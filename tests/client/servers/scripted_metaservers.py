"""A metaclient with scripted metaservers, and sample requests and replies."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tidefs.client.servers.leader_link import SessionOwner
from tidefs.client.servers.metaserver import MetaClient
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.messages.meta import Create, EntryReply, Removed, Unlink
from tidefs.tests.client.fake_servers import FakeMeta, World

ATTRIBUTES = Attributes(5, Kind.FILE, 0o644, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1)
REMOVED = Removed(ATTRIBUTES, ATTRIBUTES)
ENTRY = EntryReply(ATTRIBUTES, ATTRIBUTES)
UNLINK = Unlink(1, b"name")
CREATE = Create(1, b"name", Kind.FILE, 0o644, 0, 0, 0, False, True)


@asynccontextmanager
async def running(
    world: World, *metas: FakeMeta, timeout_ms: int | None = None
) -> AsyncIterator[MetaClient]:
    client = MetaClient(
        world.ports("client"), [m.address for m in metas], SessionOwner("client", 42, timeout_ms)
    )
    world.nursery.start_soon(client.run)
    yield client
    await client.close()
    world.nursery.cancel_scope.cancel()
