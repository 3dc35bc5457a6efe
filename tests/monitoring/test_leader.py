"""The leader's metrics and its measurement of clients, with real servers in virtual time."""

import functools
import os

import trio
from tidefs.client.servers import counters as transfer_meter
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import Caller
from tidefs.fs.codec import decode
from tidefs.fs.errors import Code
from tidefs.fs.messages import meta
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.health import WARNING, Alert
from tidefs.fs.messages.monitoring import (
    WATCH_MS,
    GetActivity,
    GetSamples,
    Load,
    Sample,
    Transfers,
)
from tidefs.fs.messages.quotas import OwnerKind, SetQuota
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.fs.metrics.catalog import HELP
from tidefs.metaserver.service.health import checks
from tidefs.metaserver.service.monitoring import activity, monitor
from tidefs.tests.fuzz.cluster import running
from tidefs.tests.monitoring.clients import mount
from tidefs.tests.sim.harness import determinism

DATA = b"x" * 300_000


def simulated(test):
    """Run ``test(cluster, admin, monkeypatch)``."""

    def run(monkeypatch):
        async def main():
            async with running() as cluster:
                await test(cluster, await cluster.client(), monkeypatch)

        determinism.run(main, 0)

    functools.update_wrapper(run, test)
    del run.__wrapped__  # pytest would take its arguments for fixtures
    return run


async def new_volume(admin, name, **settings):
    request = CreateVolume(name, 1, name.encode(), 0o777, 0, 0, Settings(**settings))
    return (await admin.call(request)).root


async def metrics(admin):
    """Return the leader's samples, keyed by metric name and label values."""
    samples = decode(list[Sample], (await admin.exchange(GetSamples()))[1])
    assert {one.name for one in samples} <= set(HELP)
    found = {(one.name, *one.labels.values()): one.buckets or one.value for one in samples}
    assert len(found) == len(samples)
    return found


async def write(client, directory, name, data):
    vfs = client.vfs
    known, opened = await settled(vfs.create(directory, name, 0o644, os.O_RDWR, Caller(0, 0, 1, 0)))
    await settled(vfs.write(opened.handle, 0, data))
    await settled(vfs.fsync(opened.handle, False))
    await settled(vfs.flush(opened.handle))
    await settled(vfs.release(opened.handle))
    return known.attributes.inode


async def rows(admin):
    return {(row.host, row.volume): row for row in (await admin.call(GetActivity())).rows}


@simulated
async def test_storage_metrics(cluster, admin, monkeypatch):
    volume = await new_volume(admin, "v", bytes_max=10**7)
    await admin.call(SetQuota(volume, OwnerKind.USER, 7, 10**6, None))
    await admin.write(await admin.file(volume, b"kept", uid=7), DATA)
    await admin.patch(await admin.file(volume, b"deleted"), b"12345")
    await admin.call(meta.Unlink(volume, b"deleted"))
    expected = {
        ("chunks",): 1,
        ("chunks_under_replicated",): 0,
        ("replicas_wanted",): 2,
        ("stored_bytes",): len(DATA),
        ("trash_bytes",): 5,
        ("volume_trash_bytes", "v"): 5,
        ("volume_stored_bytes", "v"): len(DATA),
        ("volume_stored_bytes", "root"): 0,
        ("volume_limit_bytes", "v"): 10**7,
        ("volume_limit_bytes", "root"): None,
        ("quota_used_bytes", "v", "user", "7"): len(DATA),
        ("quota_limit_bytes", "v", "user", "7"): 10**6,
        ("quota_limit_inodes", "v", "user", "7"): None,
        ("chunkserver_up", "0000000000000101", "chunks-257"): 1,
        ("quotas_omitted",): 0,
        ("last_backup_timestamp_seconds",): 0,
        ("maintenance_remaining_seconds", "0000000000000101", "chunkserver", "chunks-257"): 0,
    }
    found = await metrics(admin)
    assert {key: found.get(key) for key in expected} == expected


@simulated
async def test_the_number_of_series_is_bounded(cluster, admin, monkeypatch):
    monkeypatch.setattr(monitor, "QUOTAS_MAX", 1)
    for name in "ab":
        await admin.call(SetQuota(await new_volume(admin, name), OwnerKind.GROUP, 7, None, 9))
    found = await metrics(admin)
    assert [key[1] for key in found if key[0] == "quota_limit_inodes"] == ["a"]
    assert found[("quotas_omitted",)] == 1


@simulated
async def test_findings_of_a_health_check_share_a_series(cluster, admin, monkeypatch):
    findings = [Alert("SOME_CHECK", WARNING, cause, "") for cause in "ab"]
    monkeypatch.setattr(checks, "CHECKS", (lambda leader: findings,))
    found = await metrics(admin)
    assert found["health_check", "SOME_CHECK", WARNING] == found["health_findings", WARNING] == 2
    assert found["health_findings", "error"] == 0


@simulated
async def test_requests_are_measured_after_the_first_scrape(cluster, admin, monkeypatch):
    server = "0000000000000001"
    assert await admin.outcome(meta.Lookup(1, b"missing")) is Code.NO_ENTRY
    assert ("request_duration_seconds", "Lookup", server) not in await metrics(admin)
    await admin.file(1, b"file")
    await admin.outcome(meta.Lookup(1, b"missing"))
    await admin.call(meta.Lookup(1, b"file"))
    found = await metrics(admin)
    assert found["request_duration_seconds", "Lookup", server][-1][1] == 2
    assert found["request_duration_seconds", "Create", server][-1][1] == 1
    assert found["request_errors_total", "NO_ENTRY", server] == 1


@simulated
async def test_activity_by_client_and_volume(cluster, admin, monkeypatch):
    first, second = await new_volume(admin, "first"), await new_volume(admin, "second")
    writer = await mount(cluster, "writer", "mode=strict")
    reader = await mount(cluster, "reader", "mode=nfs")
    await write(writer, first, b"before", DATA)
    assert await rows(admin) == {}
    inode = await write(writer, first, b"large", DATA)
    await write(writer, second, b"small", b"12345")
    opened = await settled(reader.vfs.open(inode, os.O_RDONLY))
    assert bytes(await settled(reader.vfs.read(opened.handle, 0, len(DATA)))) == DATA
    found = await rows(admin)
    large, small = found["writer", "first"], found["writer", "second"]
    assert (large.session, large.pid) == (writer.meta.session, 42)
    assert (large.data.written_bytes, large.data.read_bytes) == (len(DATA), 0)
    assert min(large.data.latency_us, large.metadata.operations) > 0
    assert (small.metadata.written_bytes, small.data) == (5, Load())
    assert len(DATA) <= found["reader", "first"].data.read_bytes < 2 * len(DATA)
    assert ("reader", "second") not in found
    assert (await rows(admin))["writer", "first"].data == large.data


@simulated
async def test_a_chunk_deleted_before_the_poll_counts_for_its_volume(cluster, admin, monkeypatch):
    volume = await new_volume(admin, "v")
    client = await mount(cluster, "writer", "mode=nfs")
    await rows(admin)
    inode = await write(client, volume, b"temporary", DATA)
    await admin.call(meta.SetAttributes(inode, size=0))
    assert cluster.state.totals.chunks == 0
    assert (await rows(admin))["writer", "v"].data.written_bytes == len(DATA)


@simulated
async def test_the_measurement_ends_without_a_watcher(cluster, admin, monkeypatch):
    client = await mount(cluster, "writer", "mode=nfs")
    before = await admin.call(GetActivity())
    await write(client, 1, b"watched", DATA)
    await trio.sleep(WATCH_MS / 1000 + 1)
    await write(client, 1, b"unwatched", DATA)
    assert client.meta.transfer_meter.begin() is None
    after = await admin.call(GetActivity())
    assert (after.rows, after.measurement != before.measurement) == ([], True)


@simulated
async def test_memory_is_bounded(cluster, admin, monkeypatch):
    monkeypatch.setattr(activity, "ROWS_MAX", 1)
    monkeypatch.setattr(transfer_meter, "TRANSFERS_MAX", 1)
    client = await mount(cluster, "writer", "mode=nfs")
    await rows(admin)
    for name in (b"a", b"b", b"c"):
        await write(client, 1, name, DATA)
    found = await rows(admin)
    assert {key: row.data.written_bytes for key, row in found.items()} == {
        ("writer", "root"): len(DATA),
        ("", ""): 2 * len(DATA),
    }
    await client.close()
    for _ in range(4):
        await trio.sleep(WATCH_MS / 2000)
        found = await rows(admin)
    assert list(found) == [("", "")]


@simulated
async def test_impossible_reports_are_ignored(cluster, admin, monkeypatch):
    huge = (1 << 64) - 1
    report = Transfers([(-1, Load(1)), (huge, Load(2)), (1, Load(-5)), (1, Load(1, huge))])
    monkeypatch.setattr(transfer_meter.TransferMeter, "take", lambda self: report)
    await mount(cluster, "liar", "mode=nfs")
    assert {key: row.data for key, row in (await rows(admin)).items()} == {("liar", ""): Load(3)}


@simulated
async def test_a_machine_with_limited_access_is_refused(cluster, admin, monkeypatch):
    limited = await cluster.client(Access(3, "reader", read_only=True))
    for request in GetActivity(), GetSamples():
        assert await limited.outcome(request) is Code.WRONG_ROLE
