"""The calls of the controller on a real cluster."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
import tidefs
from tidefs.tests.deploy.csi.calls import MIB, capability, in_process, status, write

pytestmark = pytest.mark.smoke


def living(cluster):
    return [one.name for one in cluster.list_volumes() if not one.removed]


def test_creating_and_deleting_can_be_repeated(csi, cluster, live):
    parameters = {"mode": "nfs", "replicas": "1", "permissions": "2770"}
    volume = csi.create("one", parameters=parameters)
    name = volume.volume_id
    assert csi.create("one", parameters=parameters) == volume
    assert csi.create("one", MIB, parameters=parameters) == volume
    found = cluster.get_volume(name)
    assert (found.mode, found.replicas, found.bytes_max, found.path) == ("nfs", 1, 64 * MIB, "")
    with tidefs.connect(live.directory, volume=name) as fs:
        assert fs.stat("/").st_mode & 0o7777 == 0o2770
        fs.mkdir("/content")
    for other in (
        {"parameters": {**parameters, "mode": "strict"}},
        {"parameters": parameters, "size_bytes": 65 * MIB},
        {"parameters": parameters, "capacity_range": {"limit_bytes": MIB}},
        {"parameters": parameters, "source": "a@b"},
    ):
        assert status(csi.create, "one", **other) == "ALREADY_EXISTS"
    for _ in range(2):
        csi.delete(name)
    assert name not in living(cluster) + csi.volumes()


def test_concurrent_calls_of_two_drivers_create_one_volume(csi, cluster, live, tmp_path):
    with in_process(live.directory, tmp_path) as second, ThreadPoolExecutor(6) as pool:
        codes = set(pool.map(lambda caller: status(caller.create, "raced"), [csi, second] * 3))
    assert {"OK"} <= codes <= {"OK", "ABORTED"}
    assert [one for one in living(cluster) if "raced" in one] == [csi.create("raced").volume_id]


def test_expansion_only_raises_a_quota(csi, cluster):
    def expand(name, size_bytes):
        wanted = {"required_bytes": size_bytes}
        reply = csi.call("ControllerExpandVolume", volume_id=name, capacity_range=wanted)
        assert not reply.node_expansion_required
        return reply.capacity_bytes, cluster.get_volume(name).bytes_max

    name = csi.create("growing", 10).volume_id
    assert [expand(name, size) for size in (20, 20, 15)] == [(20, 20)] * 3
    assert expand(csi.create("unlimited", 0).volume_id, 20) == (20, 0)


@pytest.mark.parametrize("name", ["missing", "a,ro", "../root", "a\0", "x" * 300])
def test_calls_about_what_does_not_exist(csi, name, tmp_path):
    size, capabilities = {"required_bytes": 1}, [capability()]
    assert {
        status(csi.call, "ControllerExpandVolume", volume_id=name, capacity_range=size),
        status(
            csi.call, "ValidateVolumeCapabilities", volume_id=name, volume_capabilities=capabilities
        ),
        status(csi.snapshot, "orphan", name),
        status(csi.create, "orphan", source=name),
        status(csi.create, "orphan", source=f"root@{name}"),
        status(csi.publish, name, tmp_path / "target"),
    } == {"NOT_FOUND"}
    csi.delete(name)
    csi.call("DeleteSnapshot", snapshot_id=f"root@{name}")
    assert csi.snapshots(snapshot_id=name) == csi.snapshots(source_volume_id=name) == []


def test_only_supported_capabilities_are_confirmed(csi):
    def validate(one, **fields):
        fields |= {"volume_id": "root", "volume_capabilities": [one]}
        reply = csi.call("ValidateVolumeCapabilities", **fields)
        assert reply.HasField("confirmed") != bool(reply.message)
        return len(reply.confirmed.volume_capabilities)

    assert all(validate(capability(mode)) for mode in range(1, 8))
    assert not validate({"block": {}, "access_mode": {"mode": 1}})
    assert not validate(capability(), parameters={"mode": "afs"})


def test_foreign_volumes_and_snapshots_are_neither_listed_nor_deleted(csi, cluster, live, tmp_path):
    with in_process(live.directory, tmp_path, name="other.example") as other:
        foreign = ["root", "home", "csi-home", other.create("one").volume_id]
    for name in foreign[1:3]:
        cluster.create_volume(name, inodes_max=999_999_999_999_002)
    cluster.create_snapshot("/", "monday", volume="home")
    for name in foreign:
        assert status(csi.delete, name) == "FAILED_PRECONDITION"
    assert status(csi.call, "DeleteSnapshot", snapshot_id="home@monday") == "FAILED_PRECONDITION"
    own = csi.snapshot("of-home", "home").snapshot_id
    assert [one for one in csi.snapshots() if one.startswith("home@")] == [own]
    assert csi.snapshots(snapshot_id="home@monday") == ["home@monday"]
    csi.call("DeleteSnapshot", snapshot_id=own)
    cluster.remove_snapshot("/", "monday", volume="home", yes=True)
    csi.call("DeleteSnapshot", snapshot_id="home@monday")
    assert set(foreign) <= set(living(cluster))
    assert not set(foreign) & set(csi.volumes())


def test_a_list_continues_after_a_deleted_entry(csi):
    for number in range(3):
        csi.create(f"paged-{number}")
    everything = csi.volumes()
    first = csi.call("ListVolumes", max_entries=2)
    csi.delete(first.entries[-1].volume.volume_id)
    rest = csi.call("ListVolumes", starting_token=first.next_token, max_entries=len(everything) - 2)
    assert [one.volume.volume_id for one in (*first.entries, *rest.entries)] == everything
    assert not rest.next_token


def test_a_snapshot_outlives_its_volume(csi, cluster, live):
    name, content = csi.create("source").volume_id, os.urandom(100_000)
    with tidefs.connect(live.directory, volume=name) as fs:
        write(fs, "/file", content)
        snapshot = csi.snapshot("kept", name)
        write(fs, "/file", b"later")
    kept = snapshot.snapshot_id
    assert snapshot.ready_to_use
    assert status(csi.snapshot, "kept", "root") == "ALREADY_EXISTS"
    for _ in range(2):
        csi.delete(name)
    assert name not in csi.volumes()
    assert csi.snapshot("kept", name) == snapshot
    assert status(csi.snapshot, "another", name) == "NOT_FOUND"
    assert kept in csi.snapshots()
    assert cluster.get_volume(csi.create("source").volume_id).stored_bytes == 0

    assert status(csi.create, "copy", 50_000, kept) == "OUT_OF_RANGE"
    assert not [one for one in living(cluster) if "-copy-" in one]
    copy = csi.create("copy", source=kept)
    assert copy.content_source.snapshot.snapshot_id == kept
    assert cluster.get_volume(copy.volume_id).inodes_max == 0
    with tidefs.connect(live.directory, volume=copy.volume_id) as fs:
        write(fs, "/new", b"of a pod")
        for _ in range(2):
            assert csi.create("copy", source=kept) == copy
            csi.call("DeleteSnapshot", snapshot_id=kept)
        assert (fs.read_bytes("/file"), fs.read_bytes("/new")) == (content, b"of a pod")
    assert name not in living(cluster)


def test_deleting_a_volume_retains_an_administrators_snapshot_and_stops_the_schedule(csi, cluster):
    name = csi.create("scheduled").volume_id
    cluster.create_snapshot("/", "monday", volume=name)
    cluster.set_schedule("/", daily=2, volume=name)
    csi.delete(name)
    assert f"{name}@monday" in csi.snapshots()
    assert cluster.list_schedules("/", volume=name) == []
