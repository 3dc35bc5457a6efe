"""The space of a removed file is freed after its last close, whatever was in flight at the
close."""

import trio
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.tests.sim.harness.inside import orphans
from tidefs.tests.sim.harness.stage import Stage, play

PATH = (b"file",)
SOON_S = 5.0
LEASE_S = SESSION_LEASE_MS / 1000


def test_a_file_is_closed_while_its_open_is_being_reported():
    """The file was opened without a request; then another mount removes its name."""

    async def scene(stage: Stage) -> None:
        writer, reader = await stage.mount("c0"), await stage.mount("c1")
        await (await writer.create(PATH, 0o644)).close()
        await reader.look(PATH)
        file = await reader.open(PATH)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(writer.unlink, PATH)
            await stage.seen("c1>m1", "Open#")
            with stage.kept_back("m1", "c1"):
                await file.close()
        await trio.sleep(SOON_S)
        assert not orphans(stage.cluster)

    play(scene)


def test_a_file_is_closed_while_its_mount_gets_another_session():
    """The open was due to be reported to the servers in the next session."""

    async def scene(stage: Stage) -> None:
        writer, reader = await stage.mount("c0"), await stage.mount("c1")
        await (await writer.create(PATH, 0o644)).close()
        await reader.look(PATH)
        file = await reader.open(PATH)
        with stage.kept_back("c1", "m1"), stage.kept_back("m1", "c1"):
            await trio.sleep(2 * LEASE_S)
        await stage.seen("c1>m1", "OpenSession#")
        await file.close()
        await trio.sleep(SOON_S)
        await writer.unlink(PATH)
        await trio.sleep(SOON_S)
        assert not orphans(stage.cluster)

    play(scene)
