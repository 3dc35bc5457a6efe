"""What a test needs from the machine, and what happens if that is missing.

A test declares its needs with the marker ``requires``; a fixture or a helper calls ``require`` with
the same arguments. The marker ``mount`` implies "fuse". A test whose needs are not met is skipped,
and the run ends with a summary of the reasons. With TIDEFS_TESTS_REQUIRE_ALL=1 such a test fails.
"""

import importlib
import importlib.util
import os
import shutil
from collections import Counter
from functools import cache

import pytest
from tidefs.deploy.machine import probes
from tidefs.deploy.machine.probes import Obstacle

REQUIRE_ALL = "TIDEFS_TESTS_REQUIRE_ALL"


def _root():
    """All privileges over files and mounts, which the root of a container has only in part."""
    return probes.other_users() or probes.namespaces() or probes.device_files()


PROBES = {
    "fuse": probes.fuse,
    "users": probes.other_users,
    "devices": probes.device_files,
    "mounts": probes.mounts,
    "namespaces": probes.namespaces,
    "root": _root,
    "networks": probes.networks,
    "tun": probes.tun_devices,
    "loop": probes.loop_devices,
    "system calls": probes.system_calls_of_others,
    "stacks": probes.kernel_stacks,
}
OF_DEBIAN = {
    **{name: name for name in ("chromium", "fio", "git", "restic", "rsync", "stress-ng", "vim")},
    "borg": "borgbackup",
    "emacs": "emacs-nox",
    "faketime": "faketime",
    "hg": "mercurial",
    "inotifywait": "inotify-tools",
    "ip": "iproute2",
    "logrotate": "logrotate",
    "mkfs.ext4": "e2fsprogs",
    "ninja": "ninja-build",
    "node": "nodejs",
    "redis-cli": "redis-tools",
    "setfacl": "acl",
    "svn": "subversion",
    "systemd-analyze": "systemd",
}
REMEDIES = {
    **{
        name: f"install Debian's {one}, as `make test-full` does" for name, one in OF_DEBIAN.items()
    },
    **dict.fromkeys(("prometheus", "promtool"), "install Prometheus, or use `make test-full`"),
    **dict.fromkeys(
        ("rclone", "etcd", "helm", "kube-apiserver", "kubectl"),
        "install micromamba, with which `make test-full` gets it from conda-forge",
    ),
}
"""Every program that a test may require, and how to get it."""


class Missing(pytest.skip.Exception):
    """Skips a test for lack of something that the user can provide."""


@cache
def obstacle_of(capability):
    """The result of a probe, which each process of a run makes once."""
    return PROBES[capability]()


def has(capability):
    """For a test that checks more where it can."""
    return obstacle_of(capability) is None


def require(*capabilities, programs=(), modules=()):
    """Skip the current test unless the machine has the capabilities (keys of PROBES), the programs
    (keys of REMEDIES) and the Python modules."""
    __tracebackhide__ = True
    remedies = {name: REMEDIES[name] for name in programs}
    for obstacle in filter(None, [obstacle_of(one) for one in capabilities]):
        lack(obstacle)
    for name, remedy in remedies.items():
        if shutil.which(name) is None:
            lack(Obstacle(f"{name} is not in PATH", remedy))
    for name in modules:
        if importlib.util.find_spec(name) is None:
            lack(Obstacle(f"Python has no module {name}", "`make test-full` installs it"))


def required_module(name):
    """Import a module that ``make test`` does not install."""
    require(modules=[name])
    return importlib.import_module(name)


def lack(obstacle):
    """Skip the current test because of ``obstacle``, or fail it if the run requires everything."""
    __tracebackhide__ = True
    if os.environ.get(REQUIRE_ALL, "") not in ("", "0"):
        pytest.fail(f"{obstacle} ({REQUIRE_ALL} forbids skipping)", pytrace=False)
    skip = Missing(str(obstacle))
    skip.obstacle = obstacle
    raise skip


class Plugin:
    """Applies the markers, and prints the summary."""

    @pytest.hookimpl(tryfirst=True)  # before the fixtures
    def pytest_runtest_setup(self, item):
        if item.get_closest_marker("mount"):
            require("fuse")
        for marker in item.iter_markers("requires"):
            require(*marker.args, **marker.kwargs)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.excinfo and isinstance(call.excinfo.value, Missing):
            # xdist sends all attributes of a report to the process that prints the summary.
            report.obstacle = [*call.excinfo.value.obstacle]
        return report

    def pytest_terminal_summary(self, terminalreporter):
        skipped = terminalreporter.stats.get("skipped", [])
        if not skipped:
            return
        terminalreporter.section("skipped tests")
        counts = Counter(Obstacle(*one.obstacle) for one in skipped if hasattr(one, "obstacle"))
        for obstacle, count in counts.most_common():
            terminalreporter.line(f"{count:5}  {obstacle.cause}")
            terminalreporter.line(f"       to enable: {obstacle.remedy}")
        if others := len(skipped) - counts.total():
            reason = "not applicable to this kernel, Python or driver; `pytest -rs` lists them"
            terminalreporter.line(f"{others:5}  {reason}")
