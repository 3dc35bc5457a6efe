"""Routine work logs nothing at the default level, where it would rotate rare events away."""

import logging

import pytest
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import MIB
from tidefs.fs.messages.replica_count import SetReplicaCount
from tidefs.fs.messages.snapshots import CreateSnapshot

from ..harness.stage import Stage, play
from .slow_laptop import until


def levels(caplog: pytest.LogCaptureFixture, words: str) -> set[int]:
    return {record.levelno for record in caplog.records if words in record.getMessage()}


def test_garbage_collection_is_logged_only_for_debugging(caplog):
    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0")
        file = await user.create((b"file",), 0o644)
        await file.write(0, b"x" * MIB)
        await file.fsync()
        await file.close()
        await user.vfs.core.meta.call(SetReplicaCount(1))
        await until(lambda: sum(len(one.chunks()) for one in stage.cluster.chunkservers) == 1)

    caplog.set_level(logging.DEBUG, "tidefs")
    play(scene, chunkservers=2, replicas=2)
    assert levels(caplog, "unused replicas") == {logging.DEBUG}


def test_a_write_after_a_snapshot_is_logged_only_for_debugging(caplog):
    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0")
        file = await user.create((b"file",), 0o644)
        await file.write(0, b"x" * MIB)
        await file.fsync()
        await user.vfs.core.meta.call(CreateSnapshot(ROOT, b"one", b"nonce"))
        await file.write(0, b"y")
        await file.fsync()
        await file.close()

    caplog.set_level(logging.DEBUG, "tidefs")
    play(scene)
    assert levels(caplog, "may be in a snapshot") == {logging.DEBUG}
