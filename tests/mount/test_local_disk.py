"""Mounts give the results of a local disk."""

import random
from itertools import product

import pytest
from tidefs.client.modes import MODES
from tidefs.deploy.fstest.stress.workloads.reference.generation import random_events, random_program
from tidefs.deploy.fstest.stress.workloads.reference.syntax import EVENTS
from tidefs.tests.deploy.stress.reference_sites import (
    BATCH,
    DiffersError,
    all_sequences,
    open_sites,
    program,
    random_programs,
)
from tidefs.tests.depth import deep
from tidefs.tests.tiers import full

pytestmark = [pytest.mark.mount, pytest.mark.smoke]

SITES = (
    "strict",
    "strict+strict",
    "nfs",
    "uncached",
    "uncached+uncached",
    "afs",
    "coda",
    "traveller",
)
PARTS = 20
"""It has no factor in common with the number of calls, so each part has each call at each place."""


def repeated(text, count=5):
    """Whether a bug shows can depend on what the mount has already sent."""
    return [program(text)] * count


@pytest.fixture(scope="module")
def sites(_clean_machine):
    with open_sites() as opened:
        yield opened


@pytest.mark.parametrize(
    "site",
    [
        "strict",
        *map(full, ["strict+strict", "nfs", "uncached", "uncached+uncached", "afs", "coda"]),
    ],
)
def test_random_programs(sites, site):
    sites.check(site, random_programs(deep(60)))


@pytest.mark.full
@pytest.mark.parametrize("site", [*MODES, "strict+strict"])
def test_random_programs_below_a_referral(sites, site):
    sites.check(f"linked-{site}", random_programs(deep(20)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(deep(2)))
def test_random_programs_with_disconnections(sites, seed):
    rng = random.Random(seed)
    events = ()
    while "disconnect" not in events:
        events = random_events(rng)
    sites.check("traveller", [random_program(rng, events) for _ in range(BATCH)])


@pytest.mark.parametrize("mode", MODES)
def test_a_write_sets_mtime_and_ctime_to_one_instant(sites, mode):
    text = """p0 put a A*3; p0 open f a O_WRONLY|O_APPEND; p0 fsync f; p0 write f B*70000;
        p0 close f; p0 get a; p0 times a"""
    sites.check(mode, [program(text)] * 5)


@pytest.mark.parametrize("site", ["strict", "strict+strict", "nfs", full("uncached"), "afs"])
def test_a_commit_does_not_change_the_times(sites, site):
    texts = [
        f"""p0 open f a O_RDWR|O_CREAT; p0 {before}; p0 write f A*{size}; p0 times a; p0 {after};
        p0 times a; p0 close f; p0 times a; p1 get a; p1 times a"""
        for before in ("fstat f", "fsync f", "flock f LOCK_EX")
        for size in (3, 70_000)
        for after in ("fsync f", "fchmod f 0o600", "touch a", "futime f 5", "link a b")
    ]
    sites.check(site, [program(text) for text in texts])


@pytest.mark.parametrize(
    ("site", "part"),
    [
        pytest.param(site, part, marks=pytest.mark.full if part == at else pytest.mark.exhaustive)
        for at, site in enumerate(SITES)
        for part in range(PARTS)
    ],
)
def test_all_sequences_of_four_calls(sites, site, part):
    sites.check(site, all_sequences(["disconnect"] * (site == "traveller"))[part::PARTS])


@pytest.mark.parametrize("flags", ["O_RDWR", "O_RDWR|O_APPEND", "O_RDONLY", "O_RDONLY|O_DIRECT"])
@pytest.mark.parametrize("size", [7, 70_000])
def test_a_mapping_follows_the_writes_of_another_mount(sites, flags, size):
    protection = "PROT_READ|PROT_WRITE" if "O_RDWR" in flags else "PROT_READ"
    text = f"""p0 put a A*{size}; p0 open f a {flags}; p0 map f m MAP_SHARED {protection};
        p0 load m; p1 open g a O_RDWR; p1 write g B*1; p0 load m;
        p1 write g C*1; p0 store m D*1 5"""
    sites.check("strict+strict", [program(text)])


@pytest.mark.parametrize(
    "offline",
    [
        "p0 put c B*5; p0 rename c a; p0 put b C*8",
        "p0 unlink a; p0 append a B*3; p0 truncate b 300000",
        "p0 put c B*5; p0 rename c a; p0 rename b a",
    ],
)
def test_an_offline_change_of_a_hard_link_arrives(sites, offline):
    synced = "p0 put a A*3; p0 link a b; p0 open f . O_RDONLY; p0 fsync f"
    sites.check("traveller", [program(f"{synced}; disconnect; {offline}")])


@pytest.mark.slow
def test_the_traveller_saves_before_each_event(sites):
    saves = (f"p0 put new A*{at}; p0 rename new f{at}; {event}" for at, event in enumerate(EVENTS))
    sites.check("traveller", [program(";".join(saves))])


@pytest.mark.parametrize("mode", ["afs", "coda"])
@pytest.mark.parametrize("call", ["read f 9", "write f C*1"])
def test_an_open_file_follows_a_rewrite(sites, mode, call):
    sites.check(mode, repeated(f"p0 put a A*8; p0 open f a O_RDWR; p0 put a B*3; p0 {call}"))


@pytest.mark.parametrize("call", ["append a B*3", "truncate a 3"])
def test_a_write_retains_a_change_through_the_name(sites, call):
    sites.check("afs", repeated(f"p0 put a A*7; p0 open f a O_RDWR; p0 {call}; p0 write f C*1"))


@pytest.mark.parametrize(
    "text",
    [
        "p0 open f a O_RDWR; p0 write f B*1; p0 times a; takeover",
        "disconnect; p0 put a B*1; p0 times a; reconnect",
        "disconnect; p0 utime a 7; p0 put a B*1; reconnect",
        "disconnect; p0 put a B*1; p0 open f a O_WRONLY|O_APPEND; p0 write f C*9; p0 times a;"
        " reconnect; p0 close f",
    ],
    ids=["takeover", "reintegration", "after utime", "open appender"],
)
def test_the_ctime_remains_the_time_of_the_write(sites, text):
    sites.check("traveller", repeated(f"p0 put a A*3; {text}; p0 times a"))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("disconnect;", "reconnect"),
        pytest.param("", "suspend; reconnect; takeover", marks=pytest.mark.full),
    ],
)
def test_an_open_file_without_a_name_stays_usable(sites, before, after):
    unnamed = [
        "p0 open f . O_RDWR|O_TMPFILE",
        "p0 open f a O_RDWR; p1 open g a O_RDWR; p0 unlink a",
    ]
    early = ["p0 write f B*3", "p0 write f B*3; p0 fsync f; p0 flock f LOCK_EX"]
    late = [
        "p0 setlk f F_WRLCK 1 1; p0 write f C*1; p1 setlk g F_WRLCK 1 1",
        "p1 flock g LOCK_EX; p0 flock f LOCK_UN; p1 flock g LOCK_EX",
        "p0 fchmod f 0o600; p0 futime f 7; p0 ftruncate f 2; p0 fsync f",
    ]
    for linking in "", "p0 flink f b; p0 close f; p0 get b":  # a link ends the connected state
        text = f"p0 put a A*3; {before} {{}}; {{}}; {after}; {{}}; p0 fstat f"
        text += f"; p0 pread f 9 0; {linking}"
        sites.check(
            "traveller",
            [program(text.format(*one).rstrip("; ")) for one in product(unnamed, early, late)],
        )


@pytest.mark.full
def test_a_file_with_a_hole_stays_cached_across_a_remount(sites):
    text = "p0 put a A*{}; p0 truncate a {}; p0 append a B*{}; remount; disconnect; p0 get a"
    sizes = product((1, 20_000), (5_000, 300_000, 5_000_000), (0, 1))
    sites.check(
        "traveller", [program(text.format(*one).replace("p0 append a B*0; ", "")) for one in sizes]
    )


def test_an_offline_append_retains_a_rewrite(sites):
    text = "p0 put a A*3; disconnect; p0 open f a O_WRONLY|O_APPEND; p0 put a B*2; p0 write f C*1"
    sites.check("traveller", repeated(text))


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
def test_an_append_before_a_truncation_applies_once(sites):
    sites.check("coda", repeated("p0 put c C*1; p0 append a A*7; p0 truncate a 2", 100))


@pytest.mark.full
def test_an_open_directory_outlives_its_removal(sites):
    text = """p0 mkdir d; p0 open f d O_RDONLY; p0 fsync f; disconnect; p0 rmdir d; reconnect;
        p0 fstat f"""
    sites.check("traveller", repeated(text))


@pytest.mark.slow
def test_a_locked_file_is_usable_after_a_suspension(sites):
    text = "p0 put a A*3; p0 open f a O_RDWR; p0 flock f LOCK_EX; suspend; p0 write f B*1"
    for _ in range(3):
        sites.check("traveller", repeated(text))


@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_an_earlier_reader_sees_a_store_to_a_mapping(sites, mode):
    text = """p0 put a A*7; p0 open r a O_RDONLY; p1 open f a O_RDWR;
        p1 map f m MAP_SHARED PROT_READ|PROT_WRITE; p1 store m B*1 2; p0 read r 9"""
    sites.check(mode, repeated(text, 2))


@pytest.mark.full
@pytest.mark.xfail(strict=True, raises=DiffersError, reason="a write sends the same empty SETATTR")
@pytest.mark.requires("users")
def test_only_the_owner_may_chown_a_set_user_id_file_to_the_same_ids(sites):
    sites.check("nfs", [program("p0 put a A*1; p0 chmod a 0o4777; p3 chown a -1 -1")])
