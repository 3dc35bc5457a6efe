"""Results that differ from a local disk."""

import pytest
from tidefs.client.modes import MODES
from tidefs.deploy.stress.workloads.catalogue import LIKE_A_LOCAL_DISK
from tidefs.tests.deploy.stress.reference_sites import (
    DiffersError,
    all_sequences,
    open_sites,
    program,
    random_programs,
)

pytestmark = [pytest.mark.mount, pytest.mark.smoke]


def bug(reason):
    return pytest.mark.xfail(strict=True, raises=DiffersError, reason=reason)


several_copies = bug("one file has several local copies on one mount")


def repeated(text, count=5):
    """Whether a bug shows can depend on what the mount has already sent."""
    return [program(text)] * count


@pytest.fixture(scope="module")
def sites(_clean_machine):
    with open_sites() as opened:
        yield opened


@several_copies
@pytest.mark.parametrize("mode", ["afs", "coda"])
@pytest.mark.parametrize("call", ["read f 9", "write f C*1"])
def test_an_open_file_follows_a_rewrite(sites, mode, call):
    sites.check(mode, repeated(f"p0 put a A*8; p0 open f a O_RDWR; p0 put a B*3; p0 {call}"))


@several_copies
@pytest.mark.parametrize("call", ["append a B*3", "truncate a 3"])
def test_a_write_retains_a_change_through_the_name(sites, call):
    sites.check("afs", repeated(f"p0 put a A*7; p0 open f a O_RDWR; p0 {call}; p0 write f C*1"))


@several_copies
def test_an_offline_append_retains_a_rewrite(sites):
    text = "p0 put a A*3; disconnect; p0 open f a O_WRONLY|O_APPEND; p0 put a B*2; p0 write f C*1"
    sites.check("traveller", repeated(text))


@several_copies
@pytest.mark.full
@pytest.mark.parametrize(
    "text",
    [
        "p0 open f a O_RDWR; p1 truncate a 0; p0 write f B*1; disconnect",
        "p0 open f a O_RDWR|O_APPEND; disconnect; p0 write f B*1; p1 open g a O_WRONLY|O_TRUNC",
    ],
    ids=["conflict", "EIO"],
)
def test_a_truncation_beside_an_open_file_survives_a_disconnection(sites, text):
    sites.check("traveller", repeated(f"p0 put a A*3; {text}", 10))


@pytest.mark.full
@bug("the append is sent again after the truncation")
def test_an_append_before_a_truncation_applies_once(sites):
    sites.check("coda", repeated("p0 put c C*1; p0 append a A*7; p0 truncate a 2", 100))


@pytest.mark.full
@bug("the mount forgets a removed directory at its reconnection")
def test_an_open_directory_outlives_its_removal(sites):
    text = """p0 mkdir d; p0 open f d O_RDONLY; p0 fsync f; disconnect; p0 rmdir d; reconnect;
        p0 fstat f"""
    sites.check("traveller", repeated(text))


@bug("a call under a lock fails while the mount recovers its session")
@pytest.mark.slow
def test_a_locked_file_is_usable_after_a_suspension(sites):
    text = "p0 put a A*3; p0 open f a O_RDWR; p0 flock f LOCK_EX; suspend; p0 write f B*1"
    for _ in range(3):
        sites.check("traveller", repeated(text))


@several_copies
@pytest.mark.full
@pytest.mark.parametrize("site", ["afs", "coda", "traveller"])
def test_all_sequences_of_four_calls(sites, site):
    sites.check(site, all_sequences(["disconnect"] * (site == "traveller")))


@bug("the bugs above; a mode that passes belongs in LIKE_A_LOCAL_DISK")
@pytest.mark.full
@pytest.mark.parametrize("mode", [mode for mode in MODES if mode not in LIKE_A_LOCAL_DISK])
def test_random_programs(sites, mode):
    sites.check(mode, random_programs(500))
