"""Copies within the target, and promotions, share the chunks of the last round."""

import json
import os

import pytest
import tidefs
import trio
from tidefs.deploy.admin.mirror.sites import open_site
from tidefs.deploy.admin.mirror.state import States
from tidefs.tests.deploy.admin.mirror.pairs import MIB, Pair, command, look, overwrite
from tidefs.tests.deploy.full_disks import chunk_files, fill_chunkservers
from tidefs.tests.live_cluster import LiveCluster


@pytest.mark.smoke
def test_links_and_renames_add_no_chunk_to_the_target(own_pair):
    pair, before = own_pair, chunk_files(own_pair.target)
    with pair.ours() as fs:
        for day in "12":
            fs.mkdir(f"/{day}")
            for name in ("small", "large"):
                fs.link(f"/d/{name}", f"/{day}/{name}")
            pair.run("--keep=2", "--yes")
        fs.rename("/d", "/e")
        pair.run("--keep=2", "--yes")
        assert chunk_files(pair.target) == before
        pair.assert_equal()

        fs.rename("/e/large", "/e/changed")
        overwrite(fs, "/e/changed", 200_000, b"changed")
        pair.run("--keep=2", "--yes")
    assert len(chunk_files(pair.target) - before) == 1
    pair.assert_equal()
    pair.verify()


@pytest.mark.timeout(300)
@pytest.mark.parametrize("is_extended", [False, True])
def test_a_full_standby_is_promoted(make_cluster, stage, is_extended):
    """An extended file has a pending truncation, so the full target can create no snapshot."""
    with fill_chunkservers(LiveCluster(stage / "target")) as (target, fill):
        pair = Pair(make_cluster(), target)
        with pair.ours() as fs:
            for name in ("removed", "shortened", "extended"):
                fs.put(f"/{name}", os.urandom(MIB) + bytes(3 * MIB))  # zeros need no transfer
            pair.run()
            _, complete = pair.last_round()
            fill()
            fs.remove("/removed")
            fs.truncate("/shortened", 2 * MIB)
            if is_extended:
                fs.truncate("/extended", 5 * MIB)
            fs.put("/new", os.urandom(8 * MIB))
        pair.run(code=1, says="free space in the target")
        with pair.theirs() as fs:
            assert (fs.exists("/removed"), fs.stat("/shortened").st_size) == (False, 2 * MIB)
        pair.promote("--dry-run", says="Nothing was changed")
        assert ("too full for a snapshot" in pair.promote().output) == is_extended
        with pair.theirs() as fs:
            assert look(fs, "") == complete
        command("fsck", target.directory)


@pytest.mark.timeout(300)
def test_a_full_standby_with_many_rounds_is_promoted(make_cluster, stage):
    async def own_snapshots():
        async with open_site(str(target.directory)) as site:
            states = await States(site).refresh()
            return [one.name for one in (await states.read(states.volumes["root"])).own_in_target]

    with fill_chunkservers(LiveCluster(stage / "target")) as (target, fill):
        pair = Pair(make_cluster(), target)
        pair.run()
        with tidefs.connect(target.directory, volume="tidefs-mirror") as fs:
            state = json.loads(fs.read_bytes("/1.json"))
            [last] = state["rounds"]
            earlier = [last | {"name": f"{last['name'][:-6]}{at:06}"} for at in range(180)]
            state["rounds"] = state["own_in_target"] = [*earlier, last]
            fs.put("/1.json", json.dumps(state).encode())
        fill()
        pair.promote()
        assert trio.run(own_snapshots) == [one["name"] for one in state["rounds"]]
