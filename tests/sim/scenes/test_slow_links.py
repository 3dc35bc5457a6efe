"""Transfers on a link of 1 Mbit/s: they resume, block no call, and leave the mount connected."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.wholefile import frozen
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB, MIB
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.metaserver.sessions import orphan_reaper
from tidefs.tests.tiers import full

from ..harness import stage as stages
from ..harness.checkers.disconnection import met_servers
from ..harness.inside import orphans
from ..harness.slow_link import SlowLink
from ..harness.stage import Stage, play
from .slow_laptop import AWAY_S, BIG, CONTENT, Laptop, Run, patch, put, run, until

__all__ = ["run"]


@pytest.mark.parametrize("hold", [False, True])
def test_an_upload_resumes_after_two_long_partitions(run: Run, hold: bool) -> None:
    async def scene(laptop: Laptop) -> None:
        await laptop.write_offline()
        for count in (3 * MIB // 2, 7 * MIB // 2):
            await laptop.has("sent", count)
            await laptop.go_away(hold=hold)
            assert await laptop.office.entries(()) == []
        await laptop.delivers(CONTENT)
        assert laptop.bytes["sent"] < 5 * MIB

    run(scene)


def test_an_upload_does_not_look_like_a_bad_link(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        await laptop.write_offline(CONTENT[: 2 * MIB])
        await laptop.has("sent", 64 * KIB)
        assert laptop.servers.state is State.REINTEGRATING
        await laptop.servers.changed.wait()
        assert not laptop.servers.emulates
        await laptop.delivers(CONTENT[: 2 * MIB])

    run(scene)


def test_small_files_do_not_delay_keep_alives(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        laptop.bytes_per_s = 32_000
        laptop.order(Order.DISCONNECT)
        for number in range(40):
            await put(laptop.user, CONTENT[: 16 * KIB], (b"%d" % number,))
        laptop.order(Order.NONE)
        await met_servers(laptop.stage.cluster, "laptop")
        assert len(await laptop.office.entries(())) == 40
        assert laptop.bytes["sent"] < 700 * KIB

    run(scene)


def test_the_upload_of_a_sparse_file_resumes(run: Run, caplog) -> None:
    async def scene(laptop: Laptop) -> None:
        laptop.order(Order.DISCONNECT)
        file = await laptop.user.create(BIG, 0o644)
        await file.write(4 * MIB, CONTENT[:MIB])
        await file.close()
        laptop.order(Order.NONE)
        await laptop.has("sent", 3 * MIB // 4)
        await laptop.restart()
        await laptop.delivers(bytes(4 * MIB) + CONTENT[:MIB])
        assert "bug" not in caplog.text

    run(scene)


def test_an_upload_resumes_after_kill_9(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        await laptop.write_offline()
        await laptop.has("sent", 3 * MIB)
        await laptop.restart()
        await laptop.delivers(CONTENT)
        assert laptop.bytes["sent"] < 5 * MIB

    run(scene)


@pytest.mark.parametrize("is_cut", [False, True])
def test_no_call_but_fsync_waits_for_an_upload(run: Run, is_cut: bool) -> None:
    async def scene(laptop: Laptop) -> None:
        await laptop.write_offline(CONTENT[: 2 * MIB])
        await laptop.has("sent", MIB)
        if is_cut:
            laptop.cut(hold=True)
        with trio.fail_after(1):
            file = await laptop.user.open(BIG)
            await file.write(5, bytes(300 * KIB))
            await file.close()
            file = await laptop.user.open(BIG)
            await file.truncate(2 * MIB - 7)
            await file.close()
            await laptop.user.rename(BIG, (b"other",), 0)
        if is_cut:
            await trio.sleep(AWAY_S)
        await laptop.user.rename((b"other",), BIG, 0)
        laptop.mend()
        await laptop.delivers(CONTENT[:5] + bytes(300 * KIB) + CONTENT[300 * KIB + 5 : 2 * MIB - 7])
        if is_cut:
            assert laptop.bytes["sent"] < 3 * MIB

    run(scene)


@pytest.mark.parametrize("saved_max_bytes", [MIB, 0])
def test_a_file_that_is_written_continually_arrives_in_one_version(
    run: Run, monkeypatch: pytest.MonkeyPatch, saved_max_bytes: int
) -> None:
    """With 0, no write can save the old bytes, as if they were not in the page cache."""
    monkeypatch.setattr(frozen, "SAVED_AT_ONCE_MAX_BYTES", saved_max_bytes)
    last = MIB - 1

    async def scene(laptop: Laptop) -> None:
        await laptop.write_offline(b"\1" + CONTENT[1:last] + b"\1")
        found = b""
        for number in range(2, 60):
            await trio.sleep(1)
            file = await laptop.user.open(BIG)
            for offset in (0, last):
                await file.write(offset, bytes([number]))
            await file.close()
            if await laptop.office.entries(()) and (
                found := (await laptop.office.read_all(BIG))[1]
            ):
                break
        assert found[1:last] == CONTENT[1:last]
        assert found[0] == found[last] <= number < 59
        await laptop.delivers(bytes([number]) + CONTENT[1:last] + bytes([number]))

    run(scene)


@pytest.mark.parametrize("is_cut", [False, True])
def test_removing_the_file_ends_its_upload(run: Run, is_cut: bool) -> None:
    async def scene(laptop: Laptop) -> None:
        await laptop.write_offline()
        await laptop.has("sent", MIB)
        if is_cut:
            laptop.cut()
            await trio.sleep(AWAY_S)
        assert orphans(laptop.stage.cluster)
        with trio.fail_after(1):
            await laptop.user.unlink(BIG)
        laptop.mend()
        await met_servers(laptop.stage.cluster, "laptop")
        await until(lambda: not orphans(laptop.stage.cluster))
        assert await laptop.office.entries(()) == []
        assert laptop.bytes["sent"] < 2 * MIB

    run(scene)


def test_an_upload_that_expired_starts_again(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orphan_reaper, "UPLOAD_RETENTION_MS", AWAY_S * 1_000)

    async def scene(laptop: Laptop) -> None:
        await laptop.write_offline(CONTENT[:MIB])
        await laptop.has("sent", MIB // 2)
        laptop.cut()
        await until(lambda: not orphans(laptop.stage.cluster))
        laptop.mend()
        await laptop.delivers(CONTENT[:MIB])

    run(scene)


def test_an_upload_that_has_yielded_its_quota_starts_again(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        await laptop.office.vfs.core.meta.call(SetVolume(ROOT, Settings(bytes_max=2 * MIB)))
        await laptop.write_offline(CONTENT[:MIB])
        await laptop.has("sent", 3 * MIB // 4)
        laptop.cut()
        await trio.sleep(AWAY_S)
        assert orphans(laptop.stage.cluster)
        await put(laptop.office, CONTENT[: 2 * MIB], (b"other",))
        await laptop.office.sync_directory(())
        assert (await laptop.office.read_all((b"other",)))[1] == CONTENT[: 2 * MIB]
        await laptop.office.unlink((b"other",))
        laptop.mend()
        await laptop.delivers(CONTENT[:MIB])

    run(scene)


@pytest.mark.parametrize("is_new", [False, True])
def test_a_connected_mount_hands_a_slow_upload_to_the_log(run: Run, is_new: bool) -> None:
    async def scene(laptop: Laptop) -> None:
        if not is_new:
            await put(laptop.user, b"old")
            await trio.sleep(2)
        with trio.fail_after(6):
            file = await (laptop.user.create(BIG, 0o644) if is_new else laptop.user.open(BIG))
            await file.write(0, CONTENT)
            await file.close()
            file = await laptop.user.open(BIG)
        await file.fsync()
        assert (await laptop.office.read_all(BIG))[1] == CONTENT
        await file.close()
        await laptop.delivers(CONTENT)
        assert laptop.bytes["sent"] < 5 * MIB

    run(scene)


def test_a_fetch_resumes(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        async def fetch_in_vain() -> None:
            with pytest.raises(TideError):
                await laptop.user.read_all(BIG)

        await put(laptop.office, CONTENT)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch_in_vain)
            await laptop.has("received", 3 * MIB + 200 * KIB)
            await laptop.go_away()
        await met_servers(laptop.stage.cluster, "laptop")
        assert (await laptop.user.read_all(BIG))[1] == CONTENT
        assert laptop.bytes["received"] < 9 * MIB // 2

    run(scene)


def test_a_fetch_of_another_version_starts_again(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        await put(laptop.office, CONTENT[: 2 * MIB])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(laptop.user.read_all, BIG)
            await laptop.has("received", 3 * MIB // 2)
            nursery.cancel_scope.cancel()
        await patch(laptop.office, 0, b"new")
        assert (await laptop.user.read_all(BIG))[1] == b"new" + CONTENT[3 : 2 * MIB]

    run(scene)


def test_timeouts_follow_progress_without_pacing(run: Run) -> None:
    """A strict mount sends all requests at once. The last one is answered after 34 s."""

    async def scene(laptop: Laptop) -> None:
        laptop.shapes = lambda stream: "m1" not in (stream.host, stream.peer.host)
        await put(laptop.user, CONTENT)
        assert (await laptop.office.read_all(BIG))[1] == CONTENT
        assert laptop.bytes["sent"] < 9 * MIB // 2

    run(scene, "strict")


def test_a_save_by_rename_resumes(run: Run) -> None:
    async def scene(laptop: Laptop) -> None:
        await put(laptop.user, b"old")
        await trio.sleep(2)
        laptop.order(Order.DISCONNECT)
        await put(laptop.user, CONTENT[: 2 * MIB], (b"new",))
        await laptop.user.rename((b"new",), BIG, 0)
        laptop.order(Order.NONE)
        await laptop.has("sent", 3 * MIB // 2)
        await laptop.go_away()
        assert (await laptop.office.read_all(BIG))[1] == b"old"
        await laptop.delivers(CONTENT[: 2 * MIB])
        assert laptop.bytes["sent"] < 5 * MIB // 2

    run(scene)


@pytest.mark.parametrize("kbit_per_s", [300, full(64)])
@pytest.mark.parametrize("mode", ["strict", full("nfs"), full("uncached")])
def test_a_write_that_outlasts_its_timeout_is_sent_once(mode, kbit_per_s, monkeypatch):
    monkeypatch.setattr(stages, "QUIET_MAX_S", 400)

    async def scene(stage: Stage) -> None:
        network, data = stage.cluster.network, CONTENT[: 2 * MIB]
        link = network.slow_links["laptop"] = SlowLink(network, "laptop", kbit_per_s * 125)
        user = await stage.mount("laptop", mode)
        with trio.fail_after(1.2 * len(data) / link.up.bytes_per_s):
            await put(user, data)
            assert (await (await stage.mount("office")).read_all(BIG))[1] == data

    play(scene)
