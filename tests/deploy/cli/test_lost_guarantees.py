"""A mount and `tidefs status` say which guarantees the driver or the kernel prevents."""

from unittest.mock import Mock

import pytest
from tidefs.client.fuse.choice import lost_guarantees
from tidefs.client.fuse.kernel_driver import KernelDriver
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.options import MountOptions

LOCAL_LOCKS = "locks are local to this mount"


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize("has_single_pages", [False, True])
@pytest.mark.parametrize("is_built_in", [False, True])
def test_each_lost_guarantee_is_named(monkeypatch, is_built_in, has_single_pages, read_only):
    monkeypatch.setattr(KernelNotifier, "has_single_pages", has_single_pages)
    driver = Mock(KernelDriver, limits="") if is_built_in else object()
    warning = lost_guarantees(driver, MountOptions(read_only=read_only))
    assert (LOCAL_LOCKS in warning) == (not is_built_in)
    assert ("zeros" in warning) == (not has_single_pages)
    assert ("stores" in warning) == (not has_single_pages and not read_only)


@pytest.mark.mount
@pytest.mark.ci
@pytest.mark.requires(modules=["pyfuse3"])
def test_mount_and_status_warn_of_local_locks(make_cluster, stage):
    cluster, point = make_cluster(), stage / "mnt"
    point.mkdir()
    assert LOCAL_LOCKS in cluster.call("mount", cluster.directory, point, "-odriver=pyfuse3").stderr
    assert LOCAL_LOCKS in cluster.call("status", point).stdout
