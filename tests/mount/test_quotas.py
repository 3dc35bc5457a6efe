"""``tidefs quota`` on real mounts, also those of the last release."""

import errno
import json
import os
import pwd

import pytest
from tidefs.deploy.terminal.exits import Exit

pytestmark = pytest.mark.mount

ME = pwd.getpwuid(os.getuid()).pw_name


def fill(directory):
    """Create files until the quota refuses one; return how many were created."""
    directory.mkdir()
    for number in range(2_000):
        try:
            (directory / str(number)).touch()
        except OSError as error:
            if error.errno != errno.EDQUOT:
                raise
            return number
    return None


def test_the_quota_of_a_user_is_set_enforced_listed_and_removed(make_cluster):
    cluster = make_cluster()

    def quota(command, *arguments, **options):
        return cluster.call("quota", command, cluster.directory, *arguments, **options)

    cluster.call("volume", "create", cluster.directory, "home")
    said = quota("set", "home", "--user", ME, "--files", "200", "--bytes", "1MiB").stdout
    assert said == f"user {ME} in volume home uses 0 B of 1 MiB and 1 of 200 files\n"
    quota("set", "home", "--group", "54321", "--bytes", "2MiB")
    home = cluster.mount() / "home"
    with (home / "large").open("wb") as file, pytest.raises(OSError, match="quota"):
        os.posix_fallocate(file.fileno(), 0, 2 << 20)
    assert fill(home / "many") == 197
    listed = json.loads(quota("list", "home", "--json").stdout)["quotas"]
    assert [(one["kind"], one["inodes"], one["inodes_max"]) for one in listed] == [
        ("user", 200, 200),
        ("group", 200, 0),
        ("group", 0, 0),
    ]
    assert "54321" in quota("list", "home").stdout
    (note,) = cluster.healthy()["notes"]
    assert f"user {os.getuid()} in volume home is nearly used, 200 of 200 files" in note

    for code, words, arguments in [
        (Exit.USAGE, "no user 'no such'", ("home", "--user", "no such", "--files", "1")),
        (Exit.USAGE, "--user or --group", ("home", "--files", "1")),
        (Exit.USAGE, "nothing to change", ("home", "--user", ME)),
        (Exit.USAGE, "too large", ("home", "--user", ME, "--files", "9" * 30)),
        (Exit.FAILURE, "no volume away", ("away", "--user", ME, "--files", "1")),
    ]:
        done = quota("set", *arguments, check=False)
        assert (done.returncode, words in done.stderr) == (code, True), done.stderr
    removal = ("--user", os.getuid(), "--files", "none", "--bytes", "none")
    assert "has no quota" in quota("set", "home", *removal).stdout
    (home / "more").touch()
    cluster.call("fsck", cluster.directory)
