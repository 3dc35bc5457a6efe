"""A cluster directory after the leader has dismissed some or all of its servers."""

import os
import signal

import pytest
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.mount_refs import use_cluster
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.process.retirement import RETIRED_MARK
from tidefs.tests.deploy.service_manager import service
from tidefs.tests.waiting import wait_until

__all__ = ["service"]


def dismiss(directory, *names):
    """Leave what a dismissed server leaves: its mark, and no process."""
    running = open_cluster(directory).running()
    for name in names:
        (directory / name / "data" / RETIRED_MARK).touch()
    for name in running.keys() & names:
        os.kill(running[name], signal.SIGTERM)


def members(directory):
    return [member.name for member in open_cluster(directory).file.members]


def test_up_removes_retired_servers_and_names_a_retired_machine(embedded, tmp_path):
    directory = embedded.directory
    embedded.up("--chunkservers", 2)
    dismiss(directory, "chunk-1")
    assert [member.name for member in open_cluster(directory).retired()] == ["chunk-1"]
    said = embedded.call("up", directory).stderr
    assert f"chunk-1 was retired; its files are in {directory}/removed-chunk-1" in said
    assert list(open_cluster(directory).running()) == members(directory) == ["meta-1", "chunk-2"]

    dismiss(directory, "meta-1", "chunk-2")
    for _ in range(2):
        done = embedded.call("up", directory, check=False)
        assert (done.returncode, "this machine was retired" in done.stderr) == (Exit.FOREIGN, True)
    with pytest.raises(Failure, match="you can delete"), use_cluster(directory, tmp_path, print):
        pass  # as `tidefs mount`
    assert (directory / "removed-meta-1" / "data" / RETIRED_MARK).exists()
    assert "nothing was running" in embedded.down().stdout


@pytest.mark.full
def test_the_supervisor_removes_retired_servers_and_ends_with_the_last(embedded, service):
    directory = embedded.directory
    service.start(embedded, "--chunkservers=1")
    dismiss(directory, "meta-1")
    wait_until((directory / "removed-meta-1").exists)
    service.wait_for("1 of 1 local servers run")
    dismiss(directory, "chunk-1")
    assert (service.process.wait(), members(directory)) == (Exit.OK, [])
    service.wait_for("this machine was retired")
    service.start(embedded, "--no-create")  # as at the next boot
    assert service.process.wait() == Exit.OK
