"""The disk cache of an ordinary user's mounts, over TCP."""

import json

import pytest
from tidefs.client.file_io.read import VERIFIED_AT_ONCE_BYTES
from tidefs.fs.limits import KIB, MIB
from tidefs.tests.deploy.private_machine import USER, Machine
from tidefs.tests.waiting import wait_until

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.requires("root"),
]


@pytest.fixture(scope="module")
def machine():
    """The mount ``plain`` has no disk cache."""
    machine = Machine("servers")
    try:
        machine.tidefs("up", "cluster", "--metaservers", 1, "--chunkservers", 1, "--replicas", 1)
        servers = json.loads(machine.tidefs("status", "cluster", "--json").stdout)["servers"]
        machine.address = next(one[4:] for one in servers[0]["addresses"] if one.startswith("tcp:"))
        machine.root("hostname", "client")  # Unix sockets serve only the servers' own host
        machine.user("mkdir", "plain", "a", "b", "full")
        machine.tidefs("mount", machine.address, "plain")
        for name, count in ("large", 256), ("small", 3):
            write(machine, name, "bs=1M", f"count={count}")
        yield machine
    finally:
        machine.close()


def write(machine, name, *operands):
    machine.user("dd", "if=/dev/urandom", f"of=plain/{name}", "conv=notrunc,fsync", *operands)


def mount(machine, point, cache, *words, **options):
    cache = f"-odisk_cache={machine.directory / cache}"
    return machine.tidefs("mount", machine.address, point, cache, *words, **options)


def read(machine, point, name):
    """Verify a file. Returns the mount's data requests, checksum requests and fetched bytes."""
    machine.user("cmp", f"plain/{name}", f"{point}/{name}")
    found = json.loads(machine.tidefs("stats", point, "--json").stdout)
    requests = [found["round_trips"].get(one, 0) for one in ("ReadChunk", "LocateChunk")]
    return *requests, found["disk_cache"]["miss_bytes"]


def test_a_data_set_is_fetched_once(machine):
    mount(machine, "a", "cache")
    assert read(machine, "a", "large")[2] >= 256 * MIB
    machine.tidefs("umount", "a")
    mount(machine, "a", "cache")
    mount(machine, "b", "cache", "--mode", "nfs")
    assert read(machine, "a", "large") == read(machine, "b", "large") == (0, 4, 0)
    write(machine, "large", "bs=4K", "count=1", "seek=20000")
    fetches, checksums, fetched_bytes = read(machine, "a", "large")
    assert (fetches, fetched_bytes) == (1, 64 * KIB)
    assert 8 <= checksums <= 8 + 256 * MIB // VERIFIED_AT_ONCE_BYTES  # also for data in memory
    for point in "ab":
        machine.tidefs("umount", point)


def test_the_size_is_kept_after_a_takeover(machine):
    mount(machine, "a", "limited", "-odisk_cache_size=64MiB")
    machine.tidefs("mount", machine.address, "a", "--takeover")
    read(machine, "a", "large")
    machine.tidefs("umount", "a")
    used_bytes = int(machine.user("du", "-sB1", "limited").stdout.split()[0])
    assert 0.9 <= used_bytes / (64 * MIB) <= 1.1


def test_status_reports_a_full_disk(machine):
    machine.root("mount", "-t", "tmpfs", f"-osize=1M,mode=700,uid={USER.pw_uid}", "tmpfs", "full")
    mount(machine, "a", "full")
    read(machine, "a", "small")
    note = "bypasses its disk cache, and reads from the servers: No space left on device"
    wait_until(lambda: note in " ".join(machine.tidefs("status", "a", check=False).stdout.split()))
    machine.tidefs("umount", "a")


def test_a_hung_disk_stops_neither_mount_nor_unmount(machine):
    machine.tidefs("mount", machine.address, "b")
    statuses = (json.loads(one.read_text()) for one in machine.directory.glob("run/*/mount-*.json"))
    (pid,) = (one["pid"] for one in statuses if one["point"].endswith("/b"))
    machine.root("sh", "-c", f"kill -STOP {pid}")
    mount(machine, "a", "b/cache")
    read(machine, "a", "small")
    assert "bypasses: 1" in machine.tidefs("stats", "a").stdout
    machine.tidefs("umount", "a")
    machine.root("sh", "-c", f"kill -CONT {pid}")
    machine.tidefs("umount", "b")


@pytest.mark.parametrize(
    ("cache", "reason"),
    [
        ("foreign", "belongs to user 0"),
        ("a/cache", "inside the mount"),
        ("cache,disk_cache_size=1MiB", "is less than 64"),
    ],
)
def test_unsuitable_options_are_refused(machine, cache, reason):
    machine.root("install", "-d", "foreign")
    assert reason in mount(machine, "a", cache, check=False).stderr
    assert not machine.mounted(machine.directory / "a")
