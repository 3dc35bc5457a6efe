"""The commands that messages suggest can be pasted into a shell."""

import re
import shlex

import pytest
from tidefs.tests.live_cluster import call


def follow(said, verb):
    """Run the suggested command with this verb."""
    words = shlex.split(re.search(rf"tidefs ({verb} [^`\n]*)", said.stdout + said.stderr)[1])
    return call(*words)


@pytest.mark.ci
def test_a_cluster_directory_may_have_spaces_and_quotes(stage):
    directory = stage / "Ann's cluster"
    follow(call("up", directory, "--chunkservers=1", "--replicas=1"), "down")
    follow(call("volume", "list", directory, check=False), "up")
    assert call("status", directory).returncode == 0


@pytest.mark.ci
@pytest.mark.mount
def test_a_mount_point_may_have_spaces(stage):
    (point := stage / "my files").mkdir()
    follow(call("mount", stage / "tide", point), "umount")
    assert not point.is_mount()
