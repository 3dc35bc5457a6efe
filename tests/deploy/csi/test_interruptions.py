"""The controller is killed or delayed at each of its steps, on a real cluster."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import tidefs
from tidefs.deploy.kubernetes.csi import rpc
from tidefs.deploy.kubernetes.csi.catalog import Catalog
from tidefs.deploy.kubernetes.csi.controller import Controller
from tidefs.deploy.kubernetes.csi.names import Names
from tidefs.deploy.kubernetes.csi.settings import DRIVER_NAME
from tidefs.tests.deploy.csi.calls import Caller, sockets, status, write
from tidefs.tests.waiting import wait_until

FILES = {f"/file-{number}": bytes([number]) * 30_000 for number in range(3)}


class Intercepted:
    """A connection that calls ``before(operation)`` before each operation."""

    def __init__(self, admin, before):
        self._admin, self._before = admin, before

    def __getattr__(self, operation):
        self._before(operation)
        return getattr(self._admin, operation)


@pytest.fixture
def controller_with(cluster):
    """Start a controller whose operations are intercepted."""
    with sockets() as directory, ExitStack() as stack:
        paths = (directory / f"{number}.sock" for number in itertools.count())

        def start(before):
            catalog, path = Catalog(Intercepted(cluster, before), Names(DRIVER_NAME)), next(paths)
            stack.enter_context(rpc.serving(path, Controller(catalog)))
            return Caller(path)

        yield start


@pytest.fixture(scope="module")
def snapshot(csi, live):
    name = csi.create("source").volume_id
    with tidefs.connect(live.directory, volume=name) as fs:
        for path, content in FILES.items():
            write(fs, path, content)
    return csi.snapshot("source", name).snapshot_id


def dying_after(steps):
    """From this step on nothing reaches the cluster, as after kill -9."""
    counter = itertools.count()

    def before(operation):
        if next(counter) >= steps:
            raise ConnectionError("killed")

    return before


def pausing_at(wanted):
    reached, resume = threading.Event(), threading.Event()

    def before(operation):
        if operation == wanted:
            reached.set()
            resume.wait()

    return before, reached, resume


def contents(live, volume):
    with tidefs.connect(live.directory, volume=volume) as fs:
        return {f"/{name}": fs.read_bytes(name) for name in fs.listdir()}


def named(cluster, label):
    return [
        one.name for one in cluster.list_volumes() if f"-{label}-" in one.name and not one.removed
    ]


def test_a_copy_is_completed_after_a_kill_at_any_step(
    controller_with, csi, cluster, live, snapshot
):
    for steps in itertools.count():
        label = f"copy{steps}"
        code = status(controller_with(dying_after(steps)).create, label, source=snapshot)
        for name in named(cluster, label) if code != "OK" else ():
            assert name not in csi.volumes()
            assert status(csi.snapshot, "early", name) == "NOT_FOUND"
            assert status(csi.publish, name, live.directory.parent / "early") == "NOT_FOUND"
        name = csi.create(label, source=snapshot).volume_id
        assert (named(cluster, label), contents(live, name)) == ([name], FILES)
        if code == "OK":
            break
    assert steps > 5


def test_deletions_are_completed_after_a_kill_at_any_step(controller_with, csi, cluster):
    for steps in itertools.count():
        label = f"gone{steps}"
        name = csi.create(label).volume_id
        codes = {status(controller_with(dying_after(steps)).snapshot, label, name)}
        kept = csi.snapshot(label, name).snapshot_id
        codes.add(status(controller_with(dying_after(steps)).delete, name))
        csi.delete(name)
        assert csi.snapshots(source_volume_id=name) == [kept]
        codes.add(
            status(controller_with(dying_after(steps)).call, "DeleteSnapshot", snapshot_id=kept)
        )
        csi.call("DeleteSnapshot", snapshot_id=kept)
        assert named(cluster, label) == []
        if codes == {"OK"}:
            break
    assert steps > 3


def test_a_copy_outlives_the_deadline(controller_with, cluster, live, snapshot):
    before, reached, resume = pausing_at("copy_snapshot")
    slow = controller_with(before)
    for _ in range(2):
        code = status(slow.create, "slow", source=snapshot, timeout_s=0.5)
        assert code in ("ABORTED", "DEADLINE_EXCEEDED")
    reached.wait()
    (name,) = named(cluster, "slow")
    assert status(slow.delete, name) == status(slow.create, "slow") == "ABORTED"
    assert status(slow.call, "DeleteSnapshot", snapshot_id=snapshot) == "FAILED_PRECONDITION"
    resume.set()
    wait_until(lambda: name in slow.volumes())
    assert slow.create("slow", source=snapshot).volume_id == name
    assert contents(live, name) == FILES


@pytest.mark.parametrize("step", ["copy_snapshot", "set_volume"])
def test_a_replaced_controller_cannot_touch_the_new_copy(
    controller_with, csi, live, snapshot, step
):
    before, reached, resume = pausing_at(step)
    with ThreadPoolExecutor(1) as pool:
        earlier = pool.submit(status, controller_with(before).create, step, source=snapshot)
        reached.wait()
        name = csi.create(step, source=snapshot).volume_id
        with tidefs.connect(live.directory, volume=name) as fs:
            for path in FILES:
                fs.remove(path)
        resume.set()
        assert earlier.result() == "ABORTED"
    assert contents(live, name) == {}


def test_a_snapshot_that_disappears_leaves_no_volume(controller_with, csi, cluster):
    doomed = csi.snapshot("doomed", csi.create("doomed").volume_id).snapshot_id

    def before(operation):
        if operation == "copy_snapshot":
            csi.call("DeleteSnapshot", snapshot_id=doomed)

    assert status(controller_with(before).create, "hollow", source=doomed) == "NOT_FOUND"
    assert named(cluster, "hollow") == []


def test_a_snapshot_is_not_reported_if_a_deletion_may_remove_it(controller_with, csi, cluster):
    name = csi.create("contested").volume_id
    pause, reached, resume = pausing_at("remove_volume")
    with ThreadPoolExecutor(1) as pool:

        def before(operation):
            if operation == "create_snapshot":
                pool.submit(controller_with(pause).delete, name)
                reached.wait()

        code = status(controller_with(before).snapshot, "contested", name)
        resume.set()
    assert (code, named(cluster, "contested")) == ("NOT_FOUND", [])
