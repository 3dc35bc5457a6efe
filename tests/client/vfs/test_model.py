"""Random operations on several handles of a file, against a bytearray; faults in between."""

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from tidefs.fs.limits import INLINE_MAX_BYTES, KIB
from tidefs.tests.client.vfs.bytes_model import Run, relaxed, steps


def replay(small, new_cluster, mount_on, modes, script, seed, **options):
    async def main():
        cluster = new_cluster(seed)
        async with mount_on(cluster, *modes, cache_bytes=1024 * KIB, **options) as (mount, other):
            async with trio.open_nursery() as nursery:
                run = Run(cluster, mount, other, nursery)
                await run.start()
                for name, *arguments in script:
                    await getattr(run, name)(*arguments)
            await run.finish()

    with small():
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


scripts = st.lists(steps, max_size=25)


PUSHED_AND_NOT_USED = [
    ("write", 0, 512 * KIB, 1),
    ("change_elsewhere", 256 * KIB, 1),
    ("truncate", 0, 1063),
    ("write", 0, 0, 1),
    ("truncate", 0, 0),
    ("write", 0, INLINE_MAX_BYTES, 1),
]
"""A byte is pushed to a new chunk, but the file turns out to be inline. If that chunk were used
later, the stale byte would appear."""


@pytest.mark.parametrize("mode", ["nfs", "uncached", "strict"])
def test_data_pushed_to_an_unused_chunk_is_never_visible(small, new_cluster, mount_on, mode):
    replay(small, new_cluster, mount_on, (mode, mode), PUSHED_AND_NOT_USED, 0)


GROWN_ELSEWHERE = [
    ("truncate", 0, 2),
    ("change_elsewhere_meanwhile", 0, 3),
    ("write", 0, 0, 1),
    ("write", 0, 3, INLINE_MAX_BYTES),
]
"""Another mount has extended the inline file by one byte when its data moves to a chunk."""


@pytest.mark.parametrize("mode", ["nfs", "uncached", "strict"])
def test_all_inline_data_is_moved_to_the_chunk(small, new_cluster, mount_on, mode):
    replay(small, new_cluster, mount_on, (mode, mode), GROWN_ELSEWHERE, 0)


@relaxed
@given(scripts, st.integers(0, 1000))
def test_nfs_against_a_model(small, new_cluster, mount_on, script, seed):
    replay(small, new_cluster, mount_on, ("nfs", "nfs"), script, seed)


@relaxed
@given(scripts, st.integers(0, 1000))
def test_uncached_against_a_model(small, new_cluster, mount_on, script, seed):
    replay(small, new_cluster, mount_on, ("uncached", "nfs"), script, seed)


@relaxed
@given(scripts, st.integers(0, 1000))
def test_strict_against_a_model(small, new_cluster, mount_on, script, seed):
    replay(small, new_cluster, mount_on, ("strict", "strict"), script, seed)


@relaxed
@given(scripts, st.integers(0, 1000))
def test_write_back_against_a_model(small, new_cluster, mount_on, script, seed):
    modes = "strict", "strict"
    replay(small, new_cluster, mount_on, modes, script, seed, write_back=True)
