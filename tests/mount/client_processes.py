"""Finds and kills the processes that serve the mounts of a cluster."""

import os
import select
import signal

from tidefs.fs import linux


def kill_and_wait(*pids):
    """Send SIGKILL, and wait until the processes have exited."""
    descriptors = [linux.pidfd_open(pid) for pid in pids]
    for descriptor in descriptors:
        linux.pidfd_send_signal(descriptor, signal.SIGKILL)
    for descriptor in descriptors:
        assert select.select([descriptor], [], [], 30)[0], "a killed process is still there"
        os.close(descriptor)


def client_pids(cluster):
    """The processes that serve mounts of a cluster."""
    return [mount["pid"] for mount in cluster.status()["mounts"]]
