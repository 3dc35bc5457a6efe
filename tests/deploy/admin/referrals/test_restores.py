"""One cluster of a move is restored to a time before that move."""

import errno

import pytest
import tidefs
import trio
from tidefs.deploy.admin.referrals import switch
from tidefs.tests.deploy.recovery_steps import lose
from tidefs.tests.deploy.several_clusters import link, start
from tidefs.tests.live_cluster import call

from .volume_v import files, migrate, states, volume


def back_up(cluster):
    call("backup", "create", cluster.directory, cluster.directory.with_suffix(".bak"))


def restore(cluster):
    lose(cluster, "meta-1")
    call("backup", "restore", cluster.directory.with_suffix(".bak"), cluster.directory, "--yes")


def put(cluster, content):
    with tidefs.connect(cluster.directory) as fs:
        fs.put("/v/file", content)


def get(cluster):
    with tidefs.connect(cluster.directory) as fs:
        return fs.read_bytes("/v/file")


def refuses(cluster, number):
    for use in (lambda: put(cluster, b"lost"), lambda: get(cluster)):
        with pytest.raises(OSError, check=lambda error: error.errno == number):
            use()


def warns(cluster):
    return any("moved after" in problem for problem in cluster.status()["problems"])


def test_a_home_that_was_the_source_links_the_volume_again(stage):
    home, target = start(stage)
    volume("create", home.directory, "v")
    put(home, b"old")
    back_up(home)
    migrate(home.directory, target.directory)
    put(home, b"new")
    restore(home)
    refuses(home, errno.ENOENT)
    assert (states(home.directory), warns(home)) == ({"v.moved-1": "retained"}, True)
    link(home, "v", target, create=False)
    assert get(home) == b"new"
    volume("reopen", home.directory, "v.moved-1")
    with files(home.directory, "v.moved-1") as fs:
        assert fs.read_bytes("/file") == b"old"


def test_a_source_retains_its_copy_and_a_home_refuses_the_old_referral(stage):
    home, source, target = start(stage, 3)
    link(home, "v", source)
    put(home, b"old")
    back_up(home), back_up(source)
    migrate(home.directory, target.directory, "--from", source.directory)
    put(home, b"new")
    restore(source)
    refuses(source, errno.ENOENT)
    assert get(home) == b"new"
    restore(home)
    refuses(home, errno.ESTALE)
    volume("unlink", home.directory, "v")
    link(home, "v", target, create=False)
    assert get(home) == b"new"


@pytest.mark.parametrize("has_copy", [False, True])
def test_a_target_serves_no_incomplete_copy(stage, monkeypatch, has_copy):
    home, target = start(stage)
    volume("create", home.directory, "v")
    put(home, b"old")
    back_up(target)
    check_links = switch.check_links

    async def before_the_first_round(*arguments):
        await trio.to_thread.run_sync(back_up, target)
        await check_links(*arguments)

    if has_copy:
        monkeypatch.setattr(switch, "check_links", before_the_first_round)
    migrate(home.directory, target.directory)
    restore(target)
    refuses(home, errno.ESTALE)
    assert warns(target) == has_copy
    assert "--force` frees" not in migrate(home.directory, target.directory, code=1).output
    volume("reopen", home.directory, "v.moved-1", "--writable")
    with files(home.directory, "v.moved-1") as fs:
        assert fs.read_bytes("/file") == b"old"
