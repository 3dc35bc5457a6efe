"""The shortest use of link, migrate and unlink, and a move beside a writer."""

import pytest
import tidefs
import trio
from tidefs.deploy.admin.mirror.sites import MirrorSite
from tidefs.fs.messages.referrals import FreezeVolume
from tidefs.tests.deploy.admin.mirror.pairs import command
from tidefs.tests.deploy.several_clusters import link, migrate, start, states, unlink
from tidefs.tests.live_cluster import call


@pytest.mark.smoke
def test_a_linked_volume_moves_home_and_away(stage):
    home, member = start(stage)
    assert "only this machine can follow" in link(home, "v", member).stderr
    with tidefs.connect(member.directory) as fs:
        fs.put("/v/file", b"data")
    assert f"remove {member.directory} v.moved-1 --force" in migrate(home, "v", home).stdout
    migrate(home, "v", member)
    assert states(home) == {"v": "referral", "v.moved-1": "retained"}
    unlink(home, "v")
    assert states(member) == {"v": "active", "v.moved-1": "retained"}
    with tidefs.connect(member.directory, volume="v") as fs:
        assert fs.read_bytes("/file") == b"data"


@pytest.mark.smoke
def test_a_move_includes_what_is_saved_until_the_freeze(stage, monkeypatch):
    home, member = start(stage)
    call("volume", "create", home.directory, "v")
    saved, real_call = {}, MirrorSite.call

    def save():
        name, content = f"/v/{len(saved)}", b"version %d" % len(saved)
        with tidefs.connect(home.directory) as fs:
            for path in (name, "/v/document"):
                fs.put(path, content)
                saved[path] = content

    async def call_after_a_save(site, request, payload=()):
        if isinstance(request, FreezeVolume):
            await trio.to_thread.run_sync(save)
        return await real_call(site, request, payload)

    monkeypatch.setattr(MirrorSite, "call", call_after_a_save)
    command("volume", "migrate", home.directory, "v", "--to", member.directory, "--leave-history")
    assert states(home)["v"] == "referral"
    assert saved
    with tidefs.connect(home.directory) as fs:
        assert {f"/v/{name}": fs.read_bytes(f"/v/{name}") for name in fs.listdir("/v")} == saved
