"""Fixtures for real clusters and mounts, which are cleaned up even after a killed run."""

import contextlib
import ctypes
import gc
import json
import logging
import os
import signal
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest
from hypothesis import HealthCheck, settings
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.commands.status import build_report, json_of
from tidefs.deploy.local_cluster import cluster_file, processes
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.fs.process.process import tune_memory
from tidefs.tests import (
    capabilities,
    fork_server,
    internal_errors,
    isolation,
    journal,
    patient_clock,
    tiers,
    waiting,
)
from tidefs.tests.depth import DEPTH
from tidefs.tests.watchdog import Watch, cut_off, fuse_mounts
from trio._core import _run as trio_loop

TIDEFS = [sys.executable, "-m", "tidefs.deploy"]
BUSY = 3
"""The factor by which test timeouts are extended, to allow for a busy machine."""
COMMAND_TIMEOUT_S = 100
UMOUNT_TIMEOUT_S = 20

# These helper modules contain whole tests, so a failed assertion must show its values. A relative
# import gives a module the name that starts with `tests`.
pytest.register_assert_rewrite(
    "tests.client.reintegration.merge_table",
    "tests.metaserver.raft.scenes",
    "tests.metaserver.state.model_machines",
    "tidefs.tests.api.kernel_comparison",
    "tidefs.tests.client.reintegration.merge_table",
    "tidefs.tests.client.vfs.bytes_model",
    "tidefs.tests.mount.kernel_cache_suite",
    "tidefs.tests.mount.mapping_suite",
    "tidefs.tests.mount.posix_suite",
)

# A quick run uses the same examples each time; a deeper run uses random ones. Deadlines are
# disabled, because the duration of an example reflects only the machine's load.
IS_QUICK = DEPTH == 1
settings.register_profile(
    "tidefs",
    settings.default,
    derandomize=IS_QUICK,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("tidefs")

if sys.version_info < (3, 11, 5):
    # Debian 12's Python holds the GIL during vfork(2) (gh-104372), so a test that serves a mount
    # could not answer its own child. With fork(2), gRPC's handlers would write to its stderr.
    subprocess._USE_VFORK = False
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"


class Stage:
    """A directory for clusters and mounts."""

    def __init__(self, directory):
        self.directory = directory

    def close(self):
        """Unmount and stop everything below the directory."""
        clear(self.directory)


def clear(directory):
    """Stop every mount and server below a directory, by force if necessary."""
    directory = directory.resolve()
    for point, _ in fuse_mounts(directory):
        asking = subprocess.Popen(
            [*TIDEFS, "umount", point], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        try:
            asking.wait(UMOUNT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            cut_off(directory)  # abort first: the process may be in an uninterruptible wait
            asking.kill()
            asking.wait()
    for point in cut_off(directory):
        isolation.unmount(point)
    for pid in clients(directory):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)  # it would wait for stopped servers
    for path in directory.glob("**/cluster.toml"):
        call("down", path.parent, "--force", check=False)
        internal_errors.scan_logs(path.parent)


def clients(directory):
    """The client processes of mounts below a directory, including already unmounted ones."""
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            words = path.read_bytes().decode(errors="replace").split("\0")
            if {"tidefs.deploy", "mount", "--foreground"} <= set(words) and any(
                Path(word).is_relative_to(directory) for word in words
            ):
                yield int(path.parent.name)


def call(*arguments, check=True, release=None):
    """Run ``tidefs``; with ``check`` it must succeed. ``release`` is the directory of another
    release to run."""
    done = subprocess.run(
        [*TIDEFS, *map(str, arguments)],
        env=None if release is None else {**os.environ, "PYTHONPATH": str(release)},
        capture_output=True,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )
    if check:
        said = done.stdout + done.stderr
        assert done.returncode == 0, f"tidefs {arguments} ended with {done.returncode}: {said}"
    return done


class LiveCluster:
    """A cluster of processes in a directory, which may not exist yet.

    ``release`` selects the release whose commands are used, as for ``call``.
    """

    def __init__(self, directory, release=None):
        self.directory = directory
        self.release = release

    def call(self, *arguments, **options):
        """``tidefs`` of this release."""
        return call(*arguments, release=self.release, **options)

    def up(self, *options):
        """``tidefs up``."""
        return self.call("up", self.directory, *options)

    def start(self, chunkservers=1, replicas=1, metaservers=1, *, background=False, **settings):
        """Create the cluster and start it. ``settings`` are those of the metaservers.

        Scrubbing and rebalancing run only with ``background``: they change the chunk files while a
        test examines them.
        """
        shape = cluster_file.Shape(metaservers, chunkservers, replicas, tcp=True)
        cluster, _ = open_or_create(make_directory(self.directory), shape)
        file = msgspec.structs.replace(
            cluster.file,
            metaserver=settings if background else {"move_rate": "0", **settings},
            chunkserver={} if background else {"scrub": "0"},
        )
        cluster_file.write(cluster.directory, file)
        self.up()
        return self

    def down(self, *options):
        """``tidefs down``."""
        return self.call("down", self.directory, *options)

    def mount(self, name="mnt", *options):
        """``tidefs mount`` on a sibling of the cluster directory, which is created if missing."""
        capabilities.require("fuse")
        point = self.directory.parent / name
        with contextlib.suppress(FileExistsError):
            point.mkdir()
        self.call("mount", self.directory, point, *options)
        return point

    def umount(self, point):
        """``tidefs umount``."""
        return self.call("umount", point)

    def status(self):
        """The output of ``tidefs status --json``. For the current release it is computed in this
        process, because tests poll it."""
        if self.release is not None:
            return json.loads(self.call("status", self.directory, "--json", check=False).stdout)
        with ThreadPoolExecutor(1) as thread:  # the caller may be within trio.run
            report, _ = thread.submit(build_report, Target(str(self.directory))).result()
        return json.loads(json.dumps(json_of(report)))

    def healthy(self):
        """The status, as soon as it reports no problem."""
        return waiting.wait_until(lambda: status if (status := self.status())["healthy"] else None)

    def leader(self):
        """The process id of the leading metaserver, as soon as there is one."""

        def leaders():
            return [one["pid"] for one in self.status()["servers"] if one["state"] == "leader"]

        return waiting.wait_until(leaders)[0]

    def pids(self, role=None):
        """Process ids of the servers that run, by name."""
        return {
            server["name"]: server["pid"]
            for server in self.status()["servers"]
            if server["pid"] and role in (None, server["role"])
        }


@pytest.fixture(autouse=True)
def _same_order(request):
    """Seed trio's random scheduler. In virtual time, the same seed gives the same task order."""
    if IS_QUICK:
        trio_loop._r.seed(request.node.nodeid)


@pytest.fixture(autouse=True)
def _own_caches(tmp_path_factory):
    """Commands report unsent work in any cache of the user, so each test has its own caches."""
    home = tmp_path_factory.getbasetemp() / "caches" / uuid.uuid4().hex
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(home))
        yield


@pytest.fixture(autouse=True)
def _same_logging():
    """Restore the logging configuration, which a command run in this process changes."""
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


@pytest.fixture(autouse=True)
def _stays_dumpable():
    """A change of the user id clears the attribute (PR_SET_DUMPABLE in prctl(2)). Without
    CAP_SYS_PTRACE, as in a container, no process could then read this one's links in /proc."""
    yield
    pr_set_dumpable = 4
    assert ctypes.CDLL(None).prctl(pr_set_dumpable, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0


@pytest.fixture(scope="session")
def _clean_machine():
    """Requested by each fixture that starts server processes: see ``tiers.py``."""


@pytest.fixture
def stage(tmp_path, _clean_machine):
    """A temporary directory whose clusters and mounts are stopped after the test."""
    stage = Stage(tmp_path)
    yield stage.directory
    stage.close()


@pytest.fixture
def tidefs_command():
    """Run the ``tidefs`` command: ``tidefs_command("up", directory, check=False).stderr``."""
    return call


@pytest.fixture
def make_cluster(stage):
    """Start clusters, with the arguments of ``LiveCluster.start``:
    ``make_cluster(chunkservers=3, replicas=3)``."""

    def make(name="cluster", **options):
        return LiveCluster(stage / name).start(**options)

    return make


@pytest.fixture
def embedded(stage):
    """A LiveCluster that is created by its first mount."""
    return LiveCluster(stage / "tide")


@pytest.fixture
def wait_until():
    """Poll a condition until it holds: see ``waiting.py``."""
    return waiting.wait_until


WATCH = pytest.StashKey[Watch]()
RUN = pytest.StashKey[isolation.Run]()


def pytest_addoption(parser):
    parser.addoption("--tier", choices=tiers.TIERS, help="run only the tests of this tier")
    parser.addoption("--journal", type=os.path.abspath, help="record the cases that pass")
    parser.addoption("--resume", action="store_true", help="omit the cases in the --journal")


@pytest.hookimpl(tryfirst=True)  # before pytest reads the option `basetemp`
def pytest_configure(config):
    """Isolate the run, and start the watchdog: pytest-timeout cannot interrupt a thread that blocks
    in the kernel."""
    tune_memory()
    is_worker = hasattr(config, "workerinput")
    if config.option.journal:
        if not is_worker:
            journal.open_for_run(Path(config.option.journal), resume=config.option.resume)
        config.pluginmanager.register(journal.Recorder(Path(config.option.journal)))
    elif config.option.resume:
        raise pytest.UsageError("--resume needs --journal")
    if not is_worker:  # a worker of xdist inherits the isolation
        run = config.stash[RUN] = isolation.Run()
        config.add_cleanup(run.close)
        config.option.basetemp = config.option.basetemp or run.directory / "t"
    # A background job of a shell ignores SIGINT, and its children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    config.stash[WATCH] = Watch()
    config.add_cleanup(config.stash[WATCH].close)
    config.pluginmanager.register(internal_errors.InternalErrorCheck(config))
    config.pluginmanager.register(capabilities.Plugin())


def pytest_sessionfinish(session):
    if session.config.option.resume and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK  # all have passed
    if RUN in session.config.stash:
        session.config.stash[RUN].has_failed = session.testsfailed > 0


@pytest.fixture(scope="session", autouse=True)
def _mounts_are_watched(request, tmp_path_factory):
    request.config.stash[WATCH].mounts_are_below(tmp_path_factory.getbasetemp())


@pytest.fixture(scope="session", autouse=True)
def _processes_are_forked():
    with fork_server.start():
        yield
        for process in processes._spawned:  # by commands that ran in this process
            process.poll()


@pytest.fixture
def own_children(monkeypatch):
    """Execute processes instead of forking them, for a test that needs their real parent."""
    monkeypatch.setenv("FORK", "0")


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_set_timer(item, settings):
    item.config.stash[WATCH].begins(item.nodeid, settings.timeout)


def pytest_collection_finish():
    """Each full garbage collection would traverse thousands of collected tests."""
    gc.collect()
    gc.freeze()


def pytest_runtest_setup(item):
    if item.get_closest_marker("trio"):
        item.add_marker(pytest.mark.trio(run=patient_clock.run), append=False)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item):
    yield
    item.config.stash[WATCH].is_over()


def pytest_enter_pdb(config):
    """Suspend the watchdog while the debugger is active."""
    config.stash[WATCH].is_over()


def shares_with_its_module(item):
    """Whether a test uses a module-scoped fixture; one worker runs all such tests of a module."""
    fixtures = item._fixtureinfo.name2fixturedefs.values()
    return any(one.scope == "module" for found in fixtures for one in found)


def deselect(config, items):
    """Remove the cases of other tiers, and those that a resumed run has passed."""
    chosen = tiers.select(config.option.tier, items) if config.option.tier else set(items)
    if config.option.resume:
        passed = {result.case for result in journal.read(Path(config.option.journal))}
        chosen = {item for item in chosen if journal.case_of(item) not in passed}
    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = [item for item in items if item in chosen]


@pytest.hookimpl(tryfirst=True)  # before xdist reads the groups
def pytest_collection_modifyitems(config, items):
    """Select, order and mark the tests.

    Slow tests run first, so that no worker finishes long after the others. Timeouts grow with
    DEPTH.
    """
    deselect(config, items)
    slow = {item.path for item in items if item.get_closest_marker("slow")}
    items.sort(key=lambda item: item.path not in slow)
    for item in items:
        if item.get_closest_marker("slow") is None or shares_with_its_module(item):
            item.add_marker(pytest.mark.xdist_group(str(item.path)))
    for item in items if config.getoption("timeout") is None else ():
        marker = item.get_closest_marker("timeout")
        limit_s = marker.args[0] if marker else float(config.getini("timeout"))
        item.add_marker(pytest.mark.timeout(limit_s * BUSY * max(1, DEPTH)), append=False)
