"""Mounts give the results of a local disk. `tests/known_bugs/test_local_disk.py` has the sites and
the calls that do not."""

import pytest
from tidefs.deploy.stress.workloads.reference.syntax import EVENTS
from tidefs.tests.deploy.stress.reference_sites import (
    all_sequences,
    open_sites,
    program,
    random_programs,
)
from tidefs.tests.depth import deep
from tidefs.tests.tiers import full

pytestmark = [pytest.mark.mount, pytest.mark.smoke]


@pytest.fixture(scope="module")
def sites(_clean_machine):
    with open_sites() as opened:
        yield opened


@pytest.mark.parametrize(
    "site", ["strict", "strict+strict", "nfs", full("uncached"), full("uncached+uncached")]
)
def test_random_programs_without_relations_of_timestamps(sites, site):
    programs = random_programs(deep(60))
    sites.check(site, [tuple(line for line in one if "times " not in line) for one in programs])


@pytest.mark.slow
@pytest.mark.parametrize(
    "site", ["strict", "strict+strict", "nfs", "uncached", "uncached+uncached"]
)
def test_all_sequences_of_four_calls(sites, site):
    sites.check(site, all_sequences())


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
    ],
)
def test_an_offline_change_of_a_hard_link_arrives(sites, offline):
    synced = "p0 put a A*3; p0 link a b; p0 open f . O_RDONLY; p0 fsync f"
    sites.check("traveller", [program(f"{synced}; disconnect; {offline}")])


@pytest.mark.slow
def test_the_traveller_saves_before_each_event(sites):
    saves = (f"p0 put new A*{at}; p0 rename new f{at}; {event}" for at, event in enumerate(EVENTS))
    sites.check("traveller", [program(";".join(saves))])
