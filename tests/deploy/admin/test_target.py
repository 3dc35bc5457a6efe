"""The metaservers that commands and programs remember."""

import trio
from tidefs.deploy.admin.leader.target import memory_in
from tidefs.fs.discovery.members_file import read_known_members
from tidefs.fs.messages.known_members import FILE, KnownMembers
from tidefs.fs.messages.locations import ServerAddress


def test_the_connections_of_one_process_store_the_members_concurrently(tmp_path):
    view = KnownMembers([ServerAddress(1, "host", ["tcp:host:1"])], [], {})

    async def store():
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(memory_in(tmp_path).add, view)

    trio.run(store)
    assert read_known_members([tmp_path]) == view
    assert [path.name for path in tmp_path.iterdir()] == [FILE]
