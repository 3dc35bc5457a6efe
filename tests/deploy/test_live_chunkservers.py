"""``tidefs chunkserver`` on clusters of real processes, while files are used."""

import json
import os
import signal
import subprocess
import sys

import pytest
from tidefs.deploy.local_cluster.cluster_file import read
from tidefs.deploy.terminal.exits import Exit

MIB = 1 << 20


@pytest.fixture
def chunkserver(tidefs_command):
    """``chunkserver("drain", directory, "chunk-1")``."""

    def run(command, *arguments, **options):
        return tidefs_command("chunkserver", command, *arguments, **options)

    return run


def listed(chunkserver, cluster):
    found = json.loads(chunkserver("list", cluster.directory, "--json").stdout)["chunkservers"]
    return {one["name"]: one for one in found}


@pytest.mark.mount
def test_servers_are_added_and_removed_while_files_are_used(
    make_cluster, chunkserver, tidefs_command
):
    cluster = make_cluster(chunkservers=2, replicas=2, background=True)
    point = cluster.mount()
    bytes_of = {name: name.encode() * MIB for name in ("a", "b", "c")}
    for name, content in bytes_of.items():
        with (point / name).open("wb", 0) as file:
            file.write(content)
            os.fsync(file.fileno())
    refused = chunkserver("drain", cluster.directory, "chunk-1", check=False)
    assert refused.returncode == Exit.FAILURE
    assert "chunk-1 cannot be drained: 1 chunkservers that are up would be left" in refused.stderr
    refused = chunkserver("remove", cluster.directory, "chunk-1", check=False)
    assert "chunk-1 has 3 chunks: drain it first" in refused.stderr
    assert "chunk-3 stores" in chunkserver("add", cluster.directory, "--label", "rack=b").stdout
    assert "chunk-1: empty" in chunkserver("drain", cluster.directory, "chunk-1").stdout
    servers = listed(chunkserver, cluster)
    assert (servers["chunk-1"]["state"], servers["chunk-1"]["chunks"]) == ("empty", 0)
    assert (servers["chunk-3"]["labels"], servers["chunk-3"]["chunks"]) == (["rack=b"], 3)
    removed = chunkserver("remove", cluster.directory, "chunk-1").stdout
    assert "chunk-1 is forgotten; its directory is kept as" in removed
    assert [*cluster.pids("chunkserver")] == ["chunk-2", "chunk-3"]
    assert {name: (point / name).read_bytes() for name in bytes_of} == bytes_of
    cluster.umount(point)
    cluster.down()
    cluster.up()
    assert [*listed(chunkserver, cluster)] == ["chunk-2", "chunk-3"]
    assert listed(chunkserver, cluster)["chunk-3"]["labels"] == ["rack=b"]
    assert cluster.healthy()


def test_invalid_arguments_are_refused_before_any_change(make_cluster, chunkserver):
    cluster = make_cluster(chunkservers=1)
    before = read(cluster.directory)
    for words, why in {
        ("drain", "chunk-7"): "chunk-7 is not a chunkserver of this cluster; there are: chunk-1",
        ("drain", "chunk-1", "chunk-1"): "chunk-1 is named twice",
        ("remove", "meta-1"): "meta-1 is not a chunkserver",
        ("add", "--count", "0"): "--count 0",
        ("add", "--count", "64"): "can have 64 at most",
        ("add", "--label", "rack"): "'rack' is not a label: write KEY=VALUE",
        ("add", "--label", "rack=a", "--label", "rack=b"): "one key has two values",
    }.items():
        done = chunkserver(words[0], cluster.directory, *words[1:], check=False)
        assert done.returncode == Exit.USAGE, done
        assert why in done.stderr
    assert read(cluster.directory) == before


def test_a_label_that_all_share_is_refused(make_cluster, chunkserver, tidefs_command):
    cluster = make_cluster(chunkservers=1)
    cluster.down()
    path = cluster.directory / "cluster.toml"
    text = path.read_text()
    path.write_text(text + 'labels = ["rack=a"]\n')
    cluster.up()
    assert listed(chunkserver, cluster)["chunk-1"]["labels"] == ["rack=a"]
    done = chunkserver("add", cluster.directory, "--label", "rack=a", check=False)
    assert done.returncode == Exit.USAGE
    assert "all chunkservers would have rack=a" in done.stderr
    chunkserver("add", cluster.directory, "--label", "rack=b")


@pytest.mark.mount
def test_an_interrupted_drain_continues(make_cluster, chunkserver, wait_until):
    cluster = make_cluster(chunkservers=2, move_rate="2MiB")
    point = cluster.mount()
    for number in range(24):
        (point / f"file-{number}").write_bytes(bytes(MIB))
    names = [name for name, one in listed(chunkserver, cluster).items() if one["chunks"]]
    command = [sys.executable, "-m", "tidefs.deploy", "chunkserver", "drain", cluster.directory]
    asking = subprocess.Popen([*command, names[0]], stderr=subprocess.PIPE, text=True)
    assert "left" in asking.stderr.readline()
    asking.send_signal(signal.SIGINT)
    assert f"the cluster continues to drain {names[0]}" in asking.communicate()[1]
    assert asking.returncode == Exit.INTERRUPTED
    assert listed(chunkserver, cluster)[names[0]]["state"] == "draining"
    wait_until(lambda: listed(chunkserver, cluster)[names[0]]["state"] == "empty")
