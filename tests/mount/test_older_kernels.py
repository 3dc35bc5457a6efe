"""Mounts that use only the FUSE features of an older kernel. `tests/guest/` runs real ones."""

import errno
import fcntl
import mmap
import os
from contextlib import suppress

import pytest
from tidefs.client.fuse.protocol.opcodes import InitFlag
from tidefs.client.modes import MODES
from tidefs.tests.deploy.stress.reference_sites import open_sites, random_programs
from tidefs.tests.depth import deep
from tidefs.tests.mount.kernel_cache_suite import (  # noqa: F401 - they run with these fixtures
    mounts,
    test_appends_by_several_mounts_are_read_at_once,
    test_attribute_reads_are_linearizable,
    test_changes_by_another_mount_are_seen_at_once,
    test_remote_writes_to_a_new_file_are_read_at_once,
    test_stale_data_is_not_read,
    test_stale_listings_are_not_shown,
)
from tidefs.tests.mount.mapping_suite import (  # noqa: F401
    test_a_clean_page_behind_dirty_ones_follows_a_write,
    test_a_mapping_follows_a_write,
)
from tidefs.tests.mount.mixed_reads import count_mixed, writer
from tidefs.tests.mount.standing import Standing

pytestmark = [pytest.mark.mount, pytest.mark.full]

SINCE_6_6 = InitFlag.DIRECT_IO_ALLOW_MMAP | InitFlag.PASSTHROUGH
MISSING = {(5, 15): SINCE_6_6 | InitFlag.HAS_EXPIRE_ONLY | InitFlag.INIT_EXT, (6, 1): SINCE_6_6}
MASK = """import sys
if "mount" in sys.orig_argv:
    from tidefs.client.fuse.protocol import negotiation
    negotiation._KNOWN &= ~{:d}
"""


@pytest.fixture(scope="module", params=[(5, 15), (6, 1)], ids="{0[0]}.{0[1]}".format)
def linux(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("mask")
    (directory / "sitecustomize.py").write_text(MASK.format(MISSING[request.param]))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(directory), prepend=os.pathsep)
        yield request.param


@pytest.fixture(scope="module")
def sites(linux, _clean_machine):
    with open_sites() as opened:
        yield opened


@pytest.fixture(scope="module")
def standing(sites):
    return Standing(sites.cluster)


@pytest.mark.parametrize("site", [*MODES, "strict+strict"])
def test_random_programs(sites, linux, site):
    sites.check(site, random_programs(deep(30)), linux=linux)


@pytest.mark.parametrize("mode", MODES)
def test_a_read_only_file_is_mapped_and_follows_writes(sites, mode):
    path = sites[mode].views[0].directory / "mapped"
    path.write_bytes(b"old")
    with path.open("rb", 0) as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapping:
        assert mapping[:] == b"old"
        with open(os.open(path, os.O_WRONLY), "wb", 0) as other:
            other.write(b"new")
            assert mapping[:] == file.read() == b"new"


@pytest.mark.parametrize("access", ["rb", "r+b"])
@pytest.mark.parametrize("mode", ["uncached", "strict"])
def test_a_read_returns_a_write_that_preserves_the_mtime(standing, mode, access):
    here, there = (one / "file" for one in standing.pair("--mode", mode))
    there.touch()
    with here.open(access, 0) as file:
        for data in b"old" * 9_000, b"new" * 9_000, b"short", b"longer" * 9_000:
            there.write_bytes(data)
            os.utime(there, (5, 5))
            assert os.pread(file.fileno(), 100_000, 0) == data
        assert os.fstat(file.fileno()).st_mtime == 5


@pytest.mark.parametrize("access", ["rb", "r+b"])
@pytest.mark.parametrize("new", [b"n", b"new" * 9_000, b"longer" * 9_000], ids=len)
def test_each_open_file_reads_its_own_version(standing, access, new):
    here, there = (one / "file" for one in standing.pair("--mode", "afs"))
    there.write_bytes(old := b"old" * 9_000)
    with here.open(access, 0) as first:
        there.write_bytes(new)
        with here.open(access, 0) as second:
            found = [os.pread(one.fileno(), 100_000, 0) for one in (first, second) * 2]
    assert found == [old, new] * 2


@pytest.mark.parametrize("opens_first", ["writer", "other machine"])
def test_an_older_reader_puts_no_pages_into_a_lock_holders_mapping(standing, opens_first):
    here, there = (one / "file" for one in standing.pair("--mode", "afs"))
    there.write_bytes(old := b"o" * 20_000)
    new = b"n" * 20_000
    with here.open("rb" if opens_first == "writer" else "r+b", 0) as reader:
        if opens_first != "writer":
            there.write_bytes(new)
        with here.open("r+b", 0) as holder:
            if opens_first == "writer":
                there.write_bytes(new)
            assert os.pread(reader.fileno(), 100_000, 0) == old
            fcntl.flock(holder, fcntl.LOCK_EX)
            with mmap.mmap(holder.fileno(), 0) as mapping:
                with pytest.raises(OSError, match=f"{errno.ESTALE}"):
                    os.pread(reader.fileno(), 100_000, 0)
                mapping[:1] = b"!"
                mapping.flush()
            fcntl.flock(holder, fcntl.LOCK_UN)
            assert there.read_bytes() == b"!" + new[1:]
            fcntl.flock(reader, fcntl.LOCK_SH)
            assert os.pread(reader.fileno(), 100_000, 0) == b"!" + new[1:]


@pytest.mark.parametrize("mode", ["afs", "coda"])
@pytest.mark.parametrize("call", ["read", "write"])
@pytest.mark.parametrize("mapped", ["newer", "older"])
def test_a_store_publishes_no_data_of_another_version(standing, mode, call, mapped):
    here, there = (one / f"{call}-{mapped}" for one in standing.pair("--mode", mode))
    page = mmap.PAGESIZE
    there.write_bytes(b"o" * 2 * page)
    older = os.open(here, os.O_RDWR)
    there.write_bytes(b"n" * 2 * page)
    newer = os.open(here, os.O_RDWR)
    own, other, data = (newer, older, b"n") if mapped == "newer" else (older, newer, b"o")
    with mmap.mmap(own, 0) as mapping:
        if call == "read":
            assert data not in os.pread(other, page, 0)
        else:
            os.pwrite(other, b"w" * page, 0)
        mapping[:1] = b"!"
        with pytest.raises(OSError, match=f"{errno.EIO}|{errno.ESTALE}"):
            mapping.flush()
        for end in (os.fsync, os.close):  # every descriptor gets the error
            with suppress(OSError):
                end(other)
        with suppress(OSError):
            os.fsync(own)
        assert b"!" not in there.read_bytes()
        assert os.pread(own, 2 * page, 0) == data * 2 * page
        mapping[:1] = b"!"
        mapping.flush()
    os.close(own)
    assert there.read_bytes() == b"!" + data * (2 * page - 1)


@pytest.mark.parametrize("access", ["rb", "r+b"])
def test_an_older_version_is_read_beside_a_writer(standing, access):
    here, there = (one / "file" for one in standing.pair("--mode", "afs"))
    there.write_bytes(old := b"o" * 20_000)
    with here.open(access, 0) as reader:
        there.write_bytes(b"n" * 20_000)
        with here.open("w+b", 0) as replacer:
            for _ in range(2):
                assert os.pread(reader.fileno(), 100_000, 0) == old
                replacer.write(b"w" * 5_000)
    assert there.read_bytes() == b"w" * 10_000


def test_a_lock_drops_the_pages_that_a_closed_reader_has_left(standing):
    here, there = (one / "file" for one in standing.pair("--mode", "afs"))
    there.write_bytes(b"old")
    with here.open("r+b", 0) as reader:
        there.write_bytes(b"new")
        holder = here.open("r+b", 0)
        assert reader.read() == b"old"
    with holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        with mmap.mmap(holder.fileno(), 0) as mapping:
            mapping[:1] = b"!"
            mapping.flush()
    assert there.read_bytes() == b"!ew"


def test_a_read_mixes_no_two_writes(mounts):  # noqa: F811
    here, there = (one / "file" for one in mounts)
    with writer(there):
        assert count_mixed(here, deep(100)) == 0


def test_the_command_names_the_limits(sites):
    point = sites.cluster.directory.with_name("limited")
    point.mkdir()
    said = sites.cluster.call("mount", sites.cluster.directory, point).stderr
    [warning] = said.removeprefix("waiting for the metaserver ...\n").splitlines()
    assert "open for appending have no shared mappings" in warning
    (point / "log").write_text("line")
    with (point / "log").open("a+") as file, pytest.raises(OSError, match=f"{errno.ENODEV}"):
        mmap.mmap(file.fileno(), 0)
