"""The kernel's list of mounts."""

import pytest
from tidefs.client.fuse import mountinfo
from tidefs.client.fuse.mountinfo import Mount

MOUNTINFO = rb"""22 1 259:1 / / rw,relatime shared:1 - ext4 /dev/root rw
36 22 0:48 / /mnt/with\040space rw - fuse.tidefs tidefs:/data/t\134xefde user_id=10,group_id=20
37 22 0:49 / /mnt/\303\251 rw,nosuid shared:7 master:1 - fuse.other none rw
38 22 0:50 / /mnt/with\040space rw - tmpfs tmpfs rw
39 22 0:51 / /mnt/\r\v\f\xc2\x85\xe2\x80\xa8\xff rw - tmpfs tmpfs rw
""".replace(rb"\r\v\f\xc2\x85\xe2\x80\xa8\xff", b"\r\v\f\xc2\x85\xe2\x80\xa8\xff")


@pytest.fixture
def listed(tmp_path, monkeypatch):
    file = tmp_path / "mountinfo"
    file.write_bytes(MOUNTINFO)
    real = mountinfo.Path

    def path(text):
        return file if text == "/proc/self/mountinfo" else real(text)

    monkeypatch.setattr(mountinfo, "Path", path)
    return mountinfo.mounts()


def test_the_kernels_list_is_read(listed):
    assert listed[0] == Mount("/", "ext4", "/dev/root", "259:1")
    tide = ("/mnt/with space", "fuse.tidefs", "tidefs:/data/t\xefde", "0:48")
    assert listed[1] == Mount(*tide, owner=10, group=20)
    assert listed[1].is_tidefs
    assert listed[2].point == "/mnt/\xe9"
    assert not listed[2].is_tidefs
    assert listed[4].point == "/mnt/\r\v\f\x85\u2028\udcff", "none of these ends a line"
    assert len(listed) == 5


def test_the_topmost_mount_counts(listed):
    assert mountinfo.mount_at("/mnt/with space").type == "tmpfs"
    assert mountinfo.mount_at("/nowhere") is None


@pytest.mark.parametrize(
    "name", ["/plain", "/with,comma", "/t\xefde \u2603", "/back\\slash", "/\udcff"]
)
def test_names_survive_the_kernels_list(name):
    source = mountinfo.source_of(name)
    assert source.isascii()
    assert mountinfo._read_source(source) == mountinfo.SOURCE_PREFIX + name


@pytest.mark.parametrize(
    ("given", "name"),
    [
        ("/t\xefde\\n", "/t\xefde\\n"),
        ("a:1, tcp:b:2,[::1]:3,unix:/c", "tcp:a:1,tcp:b:2,tcp:[::1]:3,unix:/c"),
        ("tidefs:7000", "tcp:tidefs:7000"),
    ],
)
def test_the_source_of_an_fstab_entry_is_listed_verbatim_and_read_as_any_other(given, name):
    assert mountinfo.source_of(mountinfo.Verbatim(given)) == given
    assert mountinfo._read_source(given) == mountinfo.SOURCE_PREFIX + name


def test_a_link_to_a_mount_point_is_followed(tmp_path):
    (tmp_path / "link").symlink_to("/proc")
    assert mountinfo.find(str(tmp_path / "link"))[0] == "/proc"
    point, mount = mountinfo.find("/proc/../proc")
    assert point == "/proc"
    assert mount.type == "proc"


def test_a_process_may_see_no_mount():
    """This is the case after chroot(2) into a plain directory."""
    assert list(mountinfo._parse(b"")) == []
