"""Starts minimal clusters, and links and migrates their volumes with the real commands."""

import json

from tidefs.tests.live_cluster import LiveCluster, call


def start(directory, count=2, **options):
    """The home cluster and ``count - 1`` others, below the directory of a ``Stage``. ``options``
    are those of ``LiveCluster.start``."""
    names = ["home", *(f"member-{number}" for number in range(1, count))]
    return [LiveCluster(directory / name).start(**options) for name in names]


def link(home, name, member, *options, create=True, check=True):
    """Link the volume ``name`` of ``member``, which is first created unless ``create`` is false."""
    if create:
        call("volume", "create", member.directory, name)
    words = "volume", "link", home.directory, name, "--to", member.directory
    return call(*words, *options, check=check)


def unlink(home, name, *, check=True):
    return call("volume", "unlink", home.directory, name, check=check)


def migrate(home, name, target, *options, check=True):
    """A volume with snapshots or deleted files needs the option --leave-history."""
    words = "volume", "migrate", home.directory, name, "--to", target.directory
    return call(*words, *options, check=check)


def states(cluster):
    """The state of each volume except the root, by name."""
    found = json.loads(call("volume", "list", cluster.directory, "--json").stdout)["volumes"]
    return {one["name"]: one.get("state", "active") for one in found[1:] if not one["removed"]}
