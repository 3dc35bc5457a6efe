"""The end of a login signals a mount together with the servers that it has started."""

import os
import signal

import pytest
import tidefs
from tidefs.tests.conftest import clients


@pytest.mark.mount
@pytest.mark.xfail(
    strict=True,
    raises=(FileNotFoundError, AssertionError),
    reason="local servers do not wait for their mounts",
)
def test_closed_files_survive_the_end_of_a_login(embedded, stage, wait_until):
    point = embedded.mount()
    (client,), servers = clients(stage), embedded.pids().values()
    names = [f"file{number}" for number in range(200)]
    for name in names:
        (point / name).write_bytes(b"text")
    for pid in (*servers, client):
        os.kill(pid, signal.SIGTERM)
    wait_until(lambda: not embedded.pids())
    for pid in clients(stage):
        os.kill(pid, signal.SIGKILL)  # as systemd does after its timeout
    embedded.up()
    with tidefs.connect(embedded.directory) as fs:
        assert {fs.read_bytes(name) for name in names} == {b"text"}
