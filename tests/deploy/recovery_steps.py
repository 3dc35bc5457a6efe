"""Steps of recovery tests: write files, kill and lose servers, and check the commands' output."""

import os
import shutil
import signal

from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.tests.deploy.machines import fails
from tidefs.tests.live_cluster import call
from tidefs.tests.waiting import wait_until

CHUNKED = 200_000


def write(path, content, mode="wb"):
    with path.open(mode) as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def kill(cluster, *names):
    found = open_cluster(cluster.directory)
    for name in names:
        os.kill(found.running()[name], signal.SIGKILL)
    wait_until(lambda: not set(names) & set(found.running()))


def lose(cluster, *names):
    kill(cluster, *names)
    for name in names:
        shutil.rmtree(cluster.directory / name / "data")


def refused(exit_code, words, *arguments):
    done = call(*arguments, check=False)
    assert (done.returncode, words in done.stderr) == (exit_code, True), done.stderr


def says(words, *arguments):
    done = call(*arguments, check=False)
    return words in done.stdout + done.stderr


def chunk_files(directory):
    return {path.name for path in directory.glob("chunk-*/data/chunks/*/*")}


def has(path, content):
    return not fails(path.read_bytes) and path.read_bytes() == content
