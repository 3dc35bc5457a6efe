"""The times of a write do not depend on how its data is committed."""

import trio
from tidefs.client.file_io import writer as writeback
from tidefs.fs.limits import WRITE_BEHIND_BYTES
from tidefs.tests.sim.harness.stage import play


def test_a_write_that_is_committed_in_parts_has_one_time(monkeypatch):
    monkeypatch.setattr(writeback, "COMMIT_BEHIND_BYTES", 1)

    async def scene(stage):
        user = await stage.mount("c0", "nfs")
        file = await user.create((b"file",), 0o644)
        await trio.sleep(1)
        await file.write(0, bytes(WRITE_BEHIND_BYTES + 1))
        written = await file.attributes()
        await stage.seen("Commit#")
        await file.close()
        closed = await user.look((b"file",))
        assert closed.data_version == written.data_version + 2
        assert closed.ctime_ns == closed.mtime_ns == written.ctime_ns == written.mtime_ns

    play(scene)
