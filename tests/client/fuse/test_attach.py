"""Requesting a mount from the kernel and from fusermount3."""

import os

import pytest
from tidefs.client.fuse import attach as module
from tidefs.client.fuse import mountinfo
from tidefs.client.fuse.attach import attach, flags_of, fuse_options
from tidefs.client.options import parse_options
from tidefs.fs.errors import Code, TideError

NOTHING_SPECIAL = module.MS_NOSUID | module.MS_NODEV | module.MS_RELATIME


@pytest.mark.parametrize(
    ("words", "flags"),
    [
        ("", NOTHING_SPECIAL),
        ("ro", NOTHING_SPECIAL | module.MS_RDONLY),
        ("noexec", NOTHING_SPECIAL | module.MS_NOEXEC),
        ("suid", module.MS_NODEV | module.MS_RELATIME),
        ("dev", module.MS_NOSUID | module.MS_RELATIME),
        ("noatime,suid,dev", module.MS_NOATIME),
        ("nosymfollow", NOTHING_SPECIAL | module.MS_NOSYMFOLLOW),
        ("strictatime,nodiratime,suid,dev", module.MS_STRICTATIME | module.MS_NODIRATIME),
    ],
)
def test_the_flags_of_mount(words, flags):
    assert flags_of(parse_options([words])) == flags


@pytest.mark.parametrize("uid", [0, 1234])
def test_the_options_for_fusermount(uid, monkeypatch):
    monkeypatch.setattr(module.os, "geteuid", lambda: uid)
    words = fuse_options("/a,b\\c", parse_options([""]))
    assert "fsname=tidefs:/a\\,b\\\\\\\\c" in words, "it takes one backslash of each pair away"
    assert "default_permissions" in words
    assert ("allow_other" in words) == (uid == 0)
    assert not {"suid", "dev", "ro", "noexec", "noatime"} & set(words)
    words = fuse_options("x", parse_options(["suid,dev,ro,noexec,noatime,allow_self"]))
    assert {"suid", "dev", "ro", "noexec", "noatime"} < set(words)
    assert "allow_other" not in words
    assert "allow_other" in fuse_options("x", parse_options(["allow_other"]))


def test_labels_are_for_selinux(monkeypatch, tmp_path):
    options = parse_options(["context=a:b:c,rootcontext=d:e:f"])
    monkeypatch.setattr(module, "SELINUX", str(tmp_path))
    assert fuse_options("x", options)[-2:] == ["context=a:b:c", "rootcontext=d:e:f"]
    monkeypatch.setattr(module, "SELINUX", str(tmp_path / "missing"))
    assert not any("context" in word for word in fuse_options("x", options))


@pytest.mark.parametrize("word", ["nosymfollow", "context=a:b:c", "defcontext=a:b:c"])
def test_options_that_require_root(word, monkeypatch):
    monkeypatch.setattr(module.os, "geteuid", lambda: 1234)
    with pytest.raises(TideError, match="only root") as failed:
        attach("/nowhere", "x", parse_options([word]))
    assert failed.value.code is Code.NOT_PERMITTED


def test_a_missing_device_or_fusermount_is_reported(monkeypatch, tmp_path):
    monkeypatch.setattr(module, "DEVICE", str(tmp_path / "fuse"))
    monkeypatch.setattr(module.os, "geteuid", lambda: 0)
    with pytest.raises(TideError) as failed:
        attach(str(tmp_path), "x", parse_options([]))
    assert failed.value.code is Code.NOT_SUPPORTED
    monkeypatch.setattr(module.os, "geteuid", lambda: 1234)
    monkeypatch.setattr(mountinfo, "FUSERMOUNT", "no-fusermount")
    with pytest.raises(TideError) as failed:
        attach(str(tmp_path), "x", parse_options([]))
    assert failed.value.code is Code.NOT_SUPPORTED
    assert "install fuse3" in str(failed.value)


@pytest.mark.parametrize(
    ("enabled", "has_profile", "has_hint"),
    [("Y", True, True), ("N", True, False), ("Y", False, False)],
)
def test_a_refusal_names_apparmor_where_it_confines_fusermount(
    monkeypatch, tmp_path, enabled, has_profile, has_hint
):
    helper = tmp_path / "fusermount3"
    helper.write_text("#!/bin/sh\necho 'mount failed: Permission denied' >&2; exit 1\n")
    helper.chmod(0o755)
    (tmp_path / "enabled").write_text(f"{enabled}\n")
    if has_profile:
        (tmp_path / "profile").touch()
    monkeypatch.setattr(module.os, "geteuid", lambda: 1234)
    monkeypatch.setattr(mountinfo, "FUSERMOUNT", str(helper))
    monkeypatch.setattr(module, "APPARMOR_ENABLED", str(tmp_path / "enabled"))
    monkeypatch.setattr(module, "APPARMOR_PROFILE", str(tmp_path / "profile"))
    with pytest.raises(TideError, match="Permission denied") as failed:
        attach(str(tmp_path), "x", parse_options([]))
    assert ("AppArmor" in str(failed.value)) == has_hint


@pytest.mark.mount
@pytest.mark.requires("root")
def test_the_device_does_not_block_and_is_not_inherited(tmp_path):
    device = attach(str(tmp_path), "x", parse_options([]))
    try:
        assert not os.get_blocking(device)
        assert not os.get_inheritable(device)
        mount = mountinfo.mount_at(str(tmp_path))
        assert mount.is_tidefs
        assert mount.source == "tidefs:x"
    finally:
        os.close(device)
        mounts_left = mountinfo.mount_at(str(tmp_path))
        if mounts_left is not None:
            module.ctypes.CDLL(None).umount2(os.fsencode(tmp_path), 0)
    with pytest.raises(TideError) as failed:
        attach(str(tmp_path / "missing"), "x", parse_options([]))
    assert failed.value.code is Code.NOT_PERMITTED
    assert "No such file" in str(failed.value)
