"""Damages the files of a cluster, and runs `tidefs fsck` on it."""

import json


def fsck(cluster, *options):
    """Run fsck; return its exit code and its report."""
    done = cluster.call("fsck", cluster.directory, "--json", *options, check=False)
    return done.returncode, json.loads(done.stdout)


def restart(cluster):
    """Restart the cluster, which moves all data from the journals into the chunk files."""
    cluster.down()
    cluster.up()


def flip(path, offset, bit=0):
    """Flip one bit of a file."""
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1 << bit]))
