"""Metaservers with manually written configuration files, as on several machines."""

import json

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.manual_servers import servers

__all__ = ["servers"]

pytestmark = pytest.mark.timeout(400)
"""These tests start dozens of processes, and each start takes seconds on a busy machine."""


@pytest.mark.full
def test_a_group_of_three_and_a_new_machine(servers, tidefs_command, wait_until):
    founders, joiners = servers[:3], servers[3:]
    for one in founders:
        config = one.write(founders)
        assert "formatted" in tidefs_command("metaserver", "--config", config, "--format").stdout
        one.start()
    for one in joiners:
        config = one.write([])
        tidefs_command("metaserver", "--config", config, "--format", "--join")
        one.start()
    wait_until(lambda: all(one.is_ready() for one in servers))
    source = founders[0].address.removeprefix("tcp:")

    def cluster(command, *arguments, check=True):
        return tidefs_command("cluster", command, source, *arguments, check=check)

    wait_until(lambda: cluster("status", check=False).returncode == 0)

    def waits():
        done = tidefs_command("cluster", "status", joiners[0].address, "--json", check=False)
        roles = {one["id"]: one["role"] for one in json.loads(done.stdout)["members"]}
        return roles.get(joiners[0].id) == "joining"

    wait_until(waits)

    refused = cluster("add", "--address", joiners[0].address, check=False)
    assert refused.returncode == Exit.USAGE
    assert "use 3 or 5" in refused.stderr

    lost = founders[2]
    lost.kill()
    done = cluster("replace", lost.id, "--address", joiners[0].address)
    assert f"server {joiners[0].id} has replaced {lost.id}" in done.stdout

    def are(*members):
        found = json.loads(cluster("status", "--json", check=False).stdout)["members"]
        return {one["id"] for one in found} == {one.id for one in members}

    wait_until(lambda: are(founders[0], founders[1], joiners[0]))

    lost.start()  # the removed member restarts
    wait_until(lost.is_ready)
    refused = cluster(
        "add", "--address", lost.address, "--address", joiners[1].address, check=False
    )
    assert refused.returncode == Exit.USAGE
    assert "is not waiting to join a group" in refused.stderr
    wait_until(lambda: are(founders[0], founders[1], joiners[0]))

    cluster("transfer", joiners[0].id)
    wait_until(lambda: cluster("status", "--verify", check=False).returncode == 0)
