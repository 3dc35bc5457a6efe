"""The set-up of scenes in which chunkservers lose power."""

from ..harness.crash_disk import Inode
from ..harness.stage import play


def lose_unsynced_pages(monkeypatch):
    """A crash retains the new length of a file, and none of its unsynced data."""

    def survivor(inode, randomness):
        return bytearray(inode.stable[: len(inode.cache)].ljust(len(inode.cache), b"\0"))

    monkeypatch.setattr(Inode, "_survivor", survivor)


def result_of(scene, **options):
    results = []

    async def main(stage):
        results.append(await scene(stage))

    play(main, **options)
    return results[0]
