"""Files that two machines have written."""


async def test_both_versions_can_be_read_on_each_machine(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put("/f.txt", b"old")
        await anna.leave()
        await anna.put("/f.txt", b"anna")
        await bert.put("/f.txt", b"bert")
        await anna.come_back()
        (conflict,) = anna.conflicts()
        assert conflict.path == "/f.txt"
        assert await bert.tree() == {"/f.txt": b"bert", conflict.ours: b"anna"}
        assert await anna.tree() == {"/f.txt": b"bert", conflict.ours: b"anna"}


async def test_a_file_created_offline_can_be_in_a_conflict_later(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/f.txt", b"old")
        await anna.come_back()
        await anna.leave()
        await anna.put("/f.txt", b"anna")
        await bert.put("/f.txt", b"bert")
        await anna.come_back()
        (conflict,) = anna.conflicts()
        assert await bert.tree() == {"/f.txt": b"bert", conflict.ours: b"anna"}
        assert await anna.tree() == {"/f.txt": b"bert", conflict.ours: b"anna"}


async def test_later_changes_follow_a_file_to_its_conflict_copy(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put("/old", b"old")
        await anna.leave()
        await anna.put("/moved", b"anna")
        await anna.put("/written", b"anna")
        await anna.put("/old", b"anna")
        await anna.chmod("/written", 0o600)
        await anna.move("/moved", "/here")
        await anna.move("/old", "/there")
        for name in ("/moved", "/written", "/old"):
            await bert.put(name, b"bert")
        await anna.come_back()
        listed = {conflict.path: conflict.ours for conflict in anna.conflicts()}
        assert listed.keys() == {"/moved", "/written", "/old"}
        assert (listed["/moved"], listed["/old"]) == ("/here", "/there")
        theirs = dict.fromkeys(("/moved", "/written", "/old"), b"bert")
        assert await bert.tree() == theirs | dict.fromkeys(listed.values(), b"anna")
        assert (await bert.look(listed["/written"])).mode == 0o600
        assert (await bert.look("/written")).mode == 0o644
