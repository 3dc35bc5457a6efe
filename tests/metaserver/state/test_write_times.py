"""The ctime after a Commit or a Publish that states the time of its write."""

import pytest
from tidefs.fs.messages.meta import Commit, Patch, Publish, SetAttributes

SECOND = 10**9


@pytest.fixture(params=[Commit, Publish])
def write(request):
    def apply(cluster, inode, written_ns):
        if request.param is Commit:
            change = Commit(
                inode, 1, written_ns, [Patch(0, 1)], [], 0, False, written_ns=written_ns
            )
        else:
            change = Publish(inode, 0, 1, written_ns, 0, written_ns=written_ns)
        attributes = cluster.do(change, b"x").attributes
        assert attributes.mtime_ns == written_ns, "the mtime is always from the writer's clock"
        return attributes.ctime_ns

    return apply


def test_the_ctime_is_the_time_of_the_write(cluster, write):
    inode, written_ns = cluster.file(), cluster.now + 5
    assert write(cluster, inode, written_ns) == written_ns


def test_the_ctime_advances_with_each_commit_of_an_earlier_write(cluster, write):
    inode, written_ns = cluster.file(), cluster.now + 5
    changed_ns = cluster.do(SetAttributes(inode, mode=0o600)).attributes.ctime_ns
    assert changed_ns < write(cluster, inode, written_ns) < write(cluster, inode, written_ns)


@pytest.mark.parametrize("skew_s", [-(10**9), -100, 2, 10**9])
def test_a_wrong_clock_does_not_reach_the_ctime(cluster, write, skew_s):
    inode = cluster.file()
    assert write(cluster, inode, cluster.now + skew_s * SECOND) == cluster.now
