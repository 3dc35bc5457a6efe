"""An edit between the listing of a conflict and the end of reintegration is noticed."""

import pytest
from tidefs.fs.ids import ROOT

from .conflict_records import inspected
from .conftest import set_quota
from .interference import LARGE
from .merge_table import play

FILE = [("put", "/x", b"anna")]
SET = [*FILE, ("put", "/x-wal", b"anna")]
TREE = [("mkdir", "/x"), ("mkdir", "/x/d"), ("put", "/x/d/f", b"anna")]
CASES = {
    "file": (FILE, "", [("put", "/x", b"offline")]),
    "main file": (SET, "", []),
    "companion": (SET, "-wal", []),
    "file in a tree": (TREE, "/d/f", [("put", "/x/g", b"offline"), ("put", "/x/empty", b"")]),
    "new file in a tree": (TREE, "/d/new", [("symlink", "/x/link", b"d")]),
}


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("edit", ["none", "local", "local save", "of the copy", "remote"])
async def test_an_edit_during_a_pause(autojump_clock, two, case, edit):
    before, suffix, after = CASES[case]
    async with two() as (anna, bert):
        await anna.leave()
        await play(anna, [*before, ("put", "/large", LARGE), *after])
        await bert.put("/x", b"bert")
        set_quota(anna, bytes_max=2_000)
        await anna.come_back_paused()
        (conflict,) = anna.conflicts()
        # A forked set gets its conflict name locally too.
        path = ("/x" if anna.local.tree.find(ROOT, b"x") else conflict.ours) + suffix
        if edit == "local":
            await anna.put(path, b"later")
        elif edit == "local save":
            # In a shared directory of a full volume, O_EXCL would fail with EDQUOT.
            await (await anna.user.create((b"tmp",), 0o644, exclusive=False)).close()
            await play(anna, [("put", "/tmp", b"later"), ("move", "/tmp", path)])
        elif edit == "of the copy":
            await bert.put(conflict.ours + suffix, b"later")
        elif edit == "remote":
            await bert.put("/x" if before is TREE else f"/x{suffix}", b"later")
        anna.kill()
        set_quota(anna)
        await anna.start()
        await anna.come_back()
        assert bool((await inspected(anna)).changes) == (edit != "none")
