"""Offline work with a process or machine crash at any moment."""

import random

import pytest
import trio
from tidefs.client.coda.disconnected.tree_updates import COMMIT_MS
from tidefs.client.coda.restart import open_cache
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.fs.messages.meta import Publish
from tidefs.fs.ports import Ports
from tidefs.tests.client.conftest import TrioClock
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.depth import deep
from tidefs.tests.sim.harness.ports import SimulatedRandomness

from .offline_start import start_alone


async def written_back(disk):
    """Sync all files and directories, as the kernel's write-back eventually does."""
    for path in disk.paths():
        file = disk.open(path)
        await file.sync()
        file.close()
        await disk.sync_directory(path.rpartition("/")[0])


def is_part(found, content):
    """Return whether each byte either matches ``content`` or was never written."""
    if not content or len(found) > len(content):
        return False
    return all(one in (0, other) for one, other in zip(found, content, strict=False))


class Worker:
    """An application that replaces files as editors do: write a new file, then rename it."""

    def __init__(self, laptop, seed):
        self.laptop = laptop
        self.random = random.Random(seed)
        self.states = []
        """Every state so far, as a mapping from paths to contents."""
        self.made = 0
        self.synced = 0
        """The number of the state that was synced last."""

    async def work(self, steps):
        for _ in range(steps):
            now = dict(self.states[-1])
            files = [path for path, content in now.items() if content is not None]
            action = self.random.choice(("save", "save", "save", "new", "remove", "move", "sync"))
            self.made += 1
            if action == "save":
                await self._write(f"/draft {self.made}", now)
                await self._move(f"/draft {self.made}", f"/{self.random.randrange(4)}", now)
            elif action == "new":
                await self._write(f"/new {self.made}", now)
            elif action == "remove" and files:
                path = self.random.choice(files)
                await self.laptop.user.unlink((path[1:].encode(),))
                del now[path]
                self.states.append(now)
            elif action == "move" and files:
                await self._move(self.random.choice(files), f"/{self.random.randrange(4)}", now)
            elif action == "sync":
                number = len(self.states) - 1
                await self.laptop.servers.log_writer.sync()
                self.synced = number
            if not self.random.randrange(6):
                await trio.sleep(self.random.randrange(8))

    def was_at(self, found):
        """Return whether ``found`` matches a state since the last sync. A file that was being
        written during the crash may be partly present."""
        states = self.states[self.synced :]
        return any(
            found.keys() == state.keys()
            and all(
                found[path] == content or (not content and is_part(found[path], after.get(path)))
                for path, content in state.items()
            )
            for state, after in zip(states, [*states[1:], {}], strict=True)
        )

    async def _write(self, path, now):
        content = self.random.randbytes(self.random.choice((0, 10, 5_000, 20_000)))
        self.states.append(now | {path: b""})  # the state just after creation
        await self.laptop.put(path, content)
        now[path] = content
        self.states.append(dict(now))

    async def _move(self, path, new_path, now):
        await self.laptop.user.rename((path[1:].encode(),), (new_path[1:].encode(),), 0)
        now[new_path] = now.pop(path)
        self.states.append(dict(now))


@pytest.mark.parametrize("stops", ["process", "machine"])
async def test_any_crash_leaves_a_prefix_of_the_operations(autojump_clock, stops):
    for seed in range(deep(8)):
        await work_and_stop(seed, stops)


async def work_and_stop(seed, stops):
    async with laptops("anna") as (anna,):
        for number in range(3):
            await anna.put(f"/{number}", b"from the servers %d" % number)
        await anna.leave()
        await anna.servers.log_writer.sync()
        await written_back(anna.disk)
        worker = Worker(anna, seed)
        worker.states = [await anna.tree()]
        for life in range(4):
            await worker.work(worker.random.randrange(1, 15))
            anna.kill()
            if stops == "machine":
                anna.disk.crash(SimulatedRandomness(f"{seed} {life}"))
            await start_alone(anna)
            found = await anna.tree()
            if stops == "process":
                assert found == worker.states[-1], f"seed {seed}, life {life}"
            else:
                assert worker.was_at(found), f"seed {seed}, life {life}"
            worker.states, worker.synced = [found], 0
        assert [one for one in anna.conflicts() if "damaged on" in one.detail] == []
        await anna.come_back()
        assert await anna.tree() == found


async def test_writes_survive_a_kill_without_a_close(autojump_clock):
    """As on a local disk. This includes a file that exists on the servers."""
    async with laptops("anna") as (anna,):
        await anna.put("/old", b"old bytes")
        await anna.leave()
        old = await anna.user.open((b"old",))
        await old.write(0, b"new")
        new = await anna.user.create((b"new",), 0o644)
        await new.write(0, b"a log that stays open")
        anna.kill()
        await start_alone(anna)
        assert await anna.tree() == {"/old": b"new bytes", "/new": b"a log that stays open"}
        await anna.come_back()
        assert anna.conflicts() == []


@pytest.mark.parametrize("is_answered", [True, False])
async def test_a_write_after_a_kill_follows_the_last_close(autojump_clock, is_answered):
    """The servers have applied the close, and the next mount has other changes to send."""
    async with laptops("anna") as (anna,):
        await anna.put("/file", b"")
        unsent = await anna.user.create((b"unsent",), 0o644)
        await trio.sleep(COMMIT_MS / 1000 + 1)
        await unsent.write(0, b"synced")
        await unsent.fsync()
        exchange, applied = anna.remote.exchange, trio.Event()

        async def withholding(request, *more, **named):
            answer = await exchange(request, *more, **named)
            if isinstance(request, Publish) and not is_answered:
                applied.set()
                await trio.sleep_forever()
            return answer

        async def close():
            await anna.put("/file", b"closed")
            applied.set()

        anna.remote.exchange = withholding
        async with trio.open_nursery() as nursery:
            nursery.start_soon(close)
            await applied.wait()
            nursery.cancel_scope.cancel()
        anna.kill()
        await anna.start()
        anna.reintegration.is_suspended = True  # as if the other changes took long
        await anna.put("/file", b"C")
        anna.reintegration.is_suspended = False
        await anna.come_back()
        assert (await anna.get("/file"), anna.conflicts()) == (b"Closed", [])


@pytest.mark.parametrize("how", ["removed", "replaced"])
async def test_an_open_file_that_was_removed_does_not_reappear(autojump_clock, how):
    """The data exists only locally, so it resembles unsent work that must be preserved."""
    async with laptops("anna") as (anna,):
        await anna.put("/file", b"")
        await anna.put("/other", b"other")
        file = await anna.user.open((b"file",))
        await file.write(0, b"a temporary file")
        await file.fsync()
        await trio.sleep(5)
        if how == "removed":
            await anna.remove("/file")
            left = {"/other": b"other"}
        else:
            await anna.move("/other", "/file")
            left = {"/file": b"other"}
        anna.kill()
        await anna.start()
        await anna.come_back()
        await trio.sleep(5)
        assert await anna.tree() == left
        assert anna.conflicts() == []


async def test_a_file_that_is_changed_in_place_has_old_and_new_bytes(autojump_clock):
    for seed in range(deep(10)):
        async with laptops("anna") as (anna,):
            await anna.leave()
            await anna.put("/file", b"-" * 8192)
            await anna.servers.log_writer.sync()
            await anna.put("/file", b"+" * 8192)
            anna.kill()
            anna.disk.crash(SimulatedRandomness(f"{seed}"))
            await start_alone(anna)
            try:
                content = await anna.get("/file")
            except TideError:  # data written ahead of its record is indistinguishable from damage
                (kept,) = (one.ours for one in anna.conflicts() if one.path == "/file")
                content = bytes(anna.disk._files[kept].cache)
            assert (len(content), content.strip(b"-+")) == (8192, b"")


async def test_damaged_data_is_quarantined_reported_and_never_sent(autojump_clock, caplog):
    async with laptops("anna") as (anna,):
        await anna.leave()
        await anna.put("/good", b"good bytes")
        await anna.put("/bad", b"all my work")
        anna.kill()
        contents = {path: bytes(file.cache) for path, file in anna.disk._files.items()}
        (path,) = (path for path, content in contents.items() if content == b"all my work")
        anna.disk.flip_bit(path, 3)
        await anna.start()
        await anna.come_back()
        (conflict,) = (one for one in anna.conflicts() if one.kind == "damaged")
        assert conflict.path == "/bad"
        assert conflict.ours in caplog.text
        assert anna.disk._files[conflict.ours].cache == b"all\x21my work"
        assert await anna.tree() == {"/good": b"good bytes", "/bad": b""}


async def test_a_full_disk_loses_no_data(autojump_clock):
    async with laptops("anna") as (anna,):
        await anna.leave()
        anna.disk.capacity_bytes = anna.disk._used_bytes + 3 * MIB
        written = {}
        with pytest.raises(TideError) as refused:
            await fill(anna, written)
        assert refused.value.code is Code.NO_SPACE
        assert len(written) > 5
        assert await anna.tree() == written
        anna.kill()
        await start_alone(anna)
        assert await anna.tree() == written
        more = bytes(600_000)
        for path in list(written)[-5:]:
            await anna.user.unlink((path[1:].encode(),))
            del written[path]
        await anna.put("/more", more)  # reuses the space of the removed files
        await anna.come_back()
        assert await anna.tree() == written | {"/more": more}
        assert anna.conflicts() == []


@pytest.mark.parametrize("has_written", [False, True])
async def test_a_write_that_a_full_disk_refuses_is_no_change(autojump_clock, has_written):
    async with laptops("anna") as (anna,):
        await anna.put("/doc", b"old" * 100_000)
        await anna.tree()
        await anna.leave()
        if has_written:
            await anna.put("/other", b"other")
        capacity_bytes = anna.disk.capacity_bytes
        anna.disk.capacity_bytes = anna.disk._used_bytes
        with pytest.raises(TideError):
            await anna.append("/doc", b"more" * 5_000)
        anna.disk.capacity_bytes = capacity_bytes
        inode = (await anna.user.look((b"doc",))).inode
        anna.kill()
        await start_alone(anna)
        assert not anna.containers.changed(inode)
        assert not anna.containers.offline.stores(inode)


async def fill(anna, written):
    """Write files until the disk is full, and record what a local disk would contain."""
    for number in range(1000):
        path = f"/{number}"
        file = await anna.user.create((path[1:].encode(),), 0o644)
        written[path] = b""
        content = bytes([number % 251]) * 200_000
        try:
            await file.write(0, content)
        finally:
            await file.close()
        written[path] = content


async def test_the_cache_of_another_cluster_is_reset_without_losing_data(autojump_clock, caplog):
    async with laptops("anna") as (anna,):
        await anna.leave()
        await anna.put("/work", b"all my work")
        await anna.servers.log_writer.sync()
        anna.kill()
        ports = Ports(TrioClock(), SimulatedRandomness("other"), anna.disk, None)
        for _ in range(2):
            local, containers = await open_cache(ports, "another cluster", MIB)
            assert (len(local.log), containers.inodes()) == (0, [])
            (_, written), (_, conflict) = local.conflicts.all()
            assert anna.disk.content(written.ours) == b"all my work"
            assert conflict.ours == "aside/journal-of-another-cluster.1"
            assert "2 changes" in conflict.detail
            assert conflict.detail in caplog.text
            anna.disk.kill()
        text = bytes(anna.disk._files[f"{conflict.ours}.txt"].cache).decode()
        assert "Create parent=/ name=b'work'" in text
        await anna.start()


async def test_a_kill_before_any_byte_has_changed_causes_no_conflict(autojump_clock):
    async with laptops("anna", "ben") as (anna, ben):
        await ben.put("/file", b"as it was")
        await anna.leave()
        file = await anna.user.open((b"file",))
        await file.write(0, b"as it")
        anna.kill()
        await ben.put("/file", b"what Ben has written")
        await start_alone(anna)
        assert await anna.get("/file") == b"as it was"
        await anna.come_back()
        assert await ben.tree() == {"/file": b"what Ben has written"}
        assert anna.conflicts() == []


async def test_a_truncated_file_stays_empty_when_later_mounts_open_it(autojump_clock):
    async with laptops("anna", "ben") as (anna, ben):
        await ben.put("/file", b"as it was")
        await anna.leave()
        await anna.user.change((b"file",), NewAttributes(size=0))
        for _ in range(2):
            await anna.servers.log_writer.sync()
            anna.kill()
            await start_alone(anna)
            assert await anna.get("/file") == b""
            await anna.put("/other", b"more")
        await anna.servers.log_writer.sync()
        anna.kill()
        await start_alone(anna)
        await anna.come_back()
        assert await ben.get("/file") == b""
        assert anna.conflicts() == []


@pytest.mark.parametrize("synced", ["directory", "file", "contents"])
async def test_an_offline_start_after_a_kill_shows_what_was_synced_online(autojump_clock, synced):
    async with laptops("anna") as (anna,):
        await anna.put("/file", b"old")
        await anna.user.change((b"file",), NewAttributes(mode=0o757))
        if synced == "directory":
            await anna.user.sync_directory(())
        else:
            file = await anna.user.open((b"file",))
            if synced == "contents":
                await file.write(0, b"newer")
            await file.fsync()
            await file.close()
        anna.kill()
        await start_alone(anna)
        assert (await anna.user.look((b"file",))).mode == 0o757
        assert await anna.get("/file") == (b"newer" if synced == "contents" else b"old")
