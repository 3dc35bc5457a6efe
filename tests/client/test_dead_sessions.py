"""A mount ends the sessions of its killed predecessor, and no others."""

import os
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace
from tidefs.client.mount import status_file
from tidefs.client.mount.dead_sessions import end_sessions, sessions_of
from tidefs.fs.messages.meta import Position
from tidefs.tests.fuzz.cluster import running
from tidefs.tests.monitoring.clients import mount
from tidefs.tests.sim.harness import determinism


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_dead_session_expires_and_ends_only_in_its_own_history(is_silent, caplog):
    async def main():
        async with running() as cluster:
            old, new = [await mount(cluster, host, "mode=strict") for host in ("old", "new")]
            dead, table = await sessions_of([old.meta]), cluster.state.tables.sessions
            (session,) = dead.ids
            old.tasks.cancel_scope.cancel()
            await trio.sleep(60 * is_silent)
            restored = replace(dead.position, name=b"other")
            for other in ({"cluster": "other"}, {"history": 7}, {"position": restored}):
                await end_sessions(new.meta, replace(dead, **other))
                assert table.holder(session) is not None
                assert (session in table.silent) == is_silent
            for _ in range(2):
                await end_sessions(new.meta, dead)
                assert table.holder(session) is None
            assert f"session {session} has expired" in caplog.text

    caplog.set_level("INFO")
    determinism.run(main, 0)


def test_only_an_unlocked_status_file_proves_a_death(tmp_path, monkeypatch):
    monkeypatch.setattr(status_file, "runtime_path", lambda: tmp_path)
    file = status_file.StatusFile(SimpleNamespace(point="/point", device="0:99"), "kernel")
    file.publish()
    sessions = status_file.Sessions("cluster", 0, Position(1, b"\xff", 2), [3])
    file.set_sessions(sessions)
    assert status_file.sessions_of_killed("/point") == []
    os.close(file._file)
    assert status_file.sessions_of_killed("/point") == [sessions]
    assert status_file.sessions_of_killed("/other") == []


def test_killed_sessions_stay_listed_when_another_mount_gets_the_device(tmp_path, monkeypatch):
    monkeypatch.setattr(status_file, "runtime_path", lambda: tmp_path)
    killed = status_file.StatusFile(SimpleNamespace(point="/point", device="0:99"), "kernel")
    killed.publish()
    sessions = status_file.Sessions("cluster", 0, Position(1, b"\xff", 2), [3])
    killed.set_sessions(sessions)
    os.close(killed._file)
    other = status_file.StatusFile(SimpleNamespace(point="/other", device="0:99"), "kernel")
    other.publish()
    other.close("")
    assert status_file.sessions_of_killed("/other") == []
    assert status_file.sessions_of_killed("/point") == [sessions]
    assert not list(tmp_path.iterdir())
