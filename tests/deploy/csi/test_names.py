"""The names that record the origin of volumes and snapshots."""

import pytest
from tidefs.deploy.kubernetes.csi.names import (
    CsiSnapshotId,
    Names,
    VolumeName,
    next_generation,
    recipe_of,
)
from tidefs.fs.replicated_limits import VOLUME_NAME_MAX

NAMES = Names("csi.tidefs.io")
UUID = "0b1f6c1e-5d0a-4c3b-9a57-3e2f8d7c6b5a"


def test_the_format_never_changes():
    parts = VolumeName(NAMES.stem(f"pvc-{UUID}"), recipe_of("nfs", 2, 0o777, None), 10)
    assert NAMES.volume(parts) == f"csi-pvc-{UUID}-bfvveagjtpok0aehtjg"
    assert NAMES.snapshot(f"snapshot-{UUID}") == f"csi-snapshot-{UUID}-ahculqsr3ztys"


@pytest.mark.parametrize("requested", ["a", "-", "a" * 128, "ä/@,\n " * 20])
def test_any_requested_name_fits_the_limits(requested):
    parts = VolumeName(NAMES.stem(requested), recipe_of(), 255)
    name = NAMES.volume(parts)
    assert len(name.encode()) <= VOLUME_NAME_MAX
    assert NAMES.parts(name) == parts
    assert NAMES.stem(requested + "x") != parts.stem
    snapshot = CsiSnapshotId(name, NAMES.snapshot(requested))
    assert len(str(snapshot).encode()) <= 128
    assert CsiSnapshotId.parse(str(snapshot)) == snapshot


def test_other_names_are_foreign():
    name = NAMES.volume(VolumeName(NAMES.stem("a"), recipe_of(), 0))
    for foreign in ("", "root", "csi-home", name + "2", name.replace("csi-a", "csi-b")):
        assert NAMES.parts(foreign) is None
    assert Names("other.example").parts(name) is None


def test_generations_rise_and_wrap_around():
    assert [next_generation(used) for used in ([], [0], [1, 5], [0, 255])] == [0, 1, 6, 1]
