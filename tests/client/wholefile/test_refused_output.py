"""Mode ``coda`` logs the writes whose refusal no program can receive."""

from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import Publish
from tidefs.tests.client.reintegration.conftest import laptops


async def test_unreported_writes_go_to_the_offline_log(autojump_clock, cluster):
    async with laptops("anna", "bert", cluster=cluster) as (anna, bert):
        file = await anna.user.create((b"result",), 0o644)
        await file.write(0, b"output")
        cluster.weather.call_failures[Publish] = [TideError(Code.OVER_QUOTA, "the quota")]
        await anna.user.vfs.release(file.handle)
        assert anna.servers.emulates
        await anna.come_back()
        assert await bert.get("/result") == b"output"
