"""A chunkserver with several real directories, tested through its sockets."""

import os
import shutil

import pytest
import trio
from tidefs.chunkserver.disks import mover, open_disk
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.fs.messages.chunk import LocateChunk, ReadChunk, WriteChunk
from tidefs.fs.messages.disks import ApplyToDisk, DiskAction, DiskState, GetDisks
from tidefs.fs.process.process import locked
from tidefs.tests.capabilities import has


@pytest.fixture(autouse=True)
def _impatient(monkeypatch):
    monkeypatch.setattr(open_disk, "PROBE_EVERY_S", 0.01)
    monkeypatch.setattr(mover, "SCAN_INTERVAL_S", 0.01)


def made(path, mode=0o700):
    path.mkdir(parents=True)
    path.chmod(mode)
    return path


def tree(path):
    return sorted(path.rglob("*"))


async def refused(awaitable):
    with pytest.raises(TideError) as caught:
        await awaitable
    return caught.value


async def test_unsuitable_directories_are_refused_before_anything_changes(open_house, tmp_path):
    async with open_house(2) as house:
        ours, other = house.servers
        await other.stop()
        leader, base = house.metaserver.peers[ours.server], tmp_path / "candidates"
        (made(base / "photos") / "holiday.jpg").touch()
        (made(base / "diary" / "journal") / "monday").touch()
        (made(base / "twin") / "identity").write_bytes((ours.directory / "identity").read_bytes())
        foreign = (ours.directory / "identity").read_text().replace('"test"', '"another"')
        (made(base / "foreign") / "identity").write_text(foreign)
        (base / "link").symlink_to(ours.directory / "incoming")
        reasons = {
            base / "missing": "create the directory",
            base / "photos": "holds holiday.jpg",
            base / "photos" / "holiday.jpg": "not a directory",
            base / "diary": "holds journal/monday",
            base / "twin": "has the identity of the disk",
            base / "foreign": "belongs to cluster another",
            base / "link": "overlaps the disk",
            made(base / "shared", 0o1777): "writable for every user",
            made(base / "busy"): "in use by another",
            other.directory: f"belongs to server {other.server:016x}",
            other.directory / "incoming": "the data directory of a server",
            tmp_path: "overlaps the disk",
            "relative": "must be absolute",
            "/new\nline": "must be absolute",
            "/nul\0": "must be absolute",
        }
        if has("users"):
            os.chown(made(base / "theirs"), 1234, 1234)
            reasons[base / "theirs"] = "must belong to user 0"
        with locked(str(base / "busy"), "server"):
            before = tree(base), tree(other.directory), tree(ours.directory)
            for path, reason in reasons.items():
                assert (
                    reason
                    in (await refused(leader.call(ApplyToDisk(DiskAction.ADD, str(path))))).detail
                )
            assert (tree(base), tree(other.directory), tree(ours.directory)) == before
        again = await leader.call(ApplyToDisk(DiskAction.ADD, f"{ours.directory}/"))
        assert (again.changed, len(again.disks)) == (False, 1)
        client = await house.client(ours)
        error = await refused(client.call(ApplyToDisk(DiskAction.ADD, str(made(base / "good")))))
        assert error.code is Code.WRONG_ROLE


@pytest.mark.parametrize("how", ["emptied", "replaced"])
async def test_lost_and_returning_replicas_are_reported_to_the_leader(open_house, tmp_path, how):
    async with open_house(0) as house:
        second, meta = made(tmp_path / "second"), house.metaserver
        server = await house.add(disks=(str(second),))
        await meta.until(lambda: meta.complete)
        client = await house.client(server)
        for handle in range(1, 31):
            await client.call(WriteChunk(handle, 5, 0, True, 0, [], sync=True), payload=[b"x"])
        lost = {int(path.name, 16) for path in second.glob("chunks/*/*")}
        meta.newest_version = 6
        if how == "emptied":
            shutil.rmtree(second / "chunks")
        else:
            second.rename(tmp_path / "away")
            second.mkdir()
        await meta.until(
            lambda: meta.complete and meta.disks[server.server][1].state == DiskState.FAILED
        )
        assert set(meta.reports[server.server]) == set(range(1, 31)) - lost
        repeated = client.call(WriteChunk(min(lost), 5, 1, True, 0, []), payload=[b"y"])
        assert (await refused(repeated)).code is Code.OUT_OF_ORDER
        await client.call(WriteChunk(99, 7, 0, True, 0, []), payload=[b"new"])
        if how == "replaced":
            second.rmdir()
            (tmp_path / "away").rename(second)
            await meta.peers[server.server].call(ApplyToDisk(DiskAction.ADD, str(second)))
            await meta.until(lambda: len(meta.reports[server.server]) == 31)
            assert meta.disks[server.server][1].state == DiskState.OK


async def test_pipelined_writes_keep_their_order_during_a_move(open_house, tmp_path):
    async with open_house(1) as house:
        (server,) = house.servers
        client, leader = await house.client(server), house.metaserver.peers[server.server]
        expected, serial, outcomes = bytearray(b"x" * 300 * KIB), 1, []
        await client.call(WriteChunk(7, 5, 0, True, serial, []), payload=[bytes(expected)])
        await leader.call(ApplyToDisk(DiskAction.ADD, str(made(tmp_path / "second"))))
        await leader.call(ApplyToDisk(DiskAction.DRAIN, str(server.directory)))
        is_draining = True
        while is_draining:
            is_draining = (await leader.call(GetDisks())).disks[0].chunks > 0
            for _ in range(5):
                serial += 1
                offset, data = serial // 2 * 7919 % (299 * KIB), b"%08d" % serial
                expected[offset : offset + 8] = data
                write = WriteChunk(7, 5, offset, False, serial, [], sync=serial % 3 == 0)
                client.post(write, payload=[data], done=lambda reply, _: outcomes.append(reply))
        while len(outcomes) < serial - 1:
            await trio.lowlevel.checkpoint()
        assert not [one for one in outcomes if isinstance(one, TideError)]
        assert (await client.call(LocateChunk(7, 5))).path.startswith(f"{tmp_path}/second/")
        await server.kill()
        await server.start_registered()
        _, data = await (await house.client(server)).exchange(ReadChunk(7, 5, 0, 300 * KIB))
        assert data == expected
