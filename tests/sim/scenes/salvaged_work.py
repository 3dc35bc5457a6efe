"""Offline work in a volume that moves, and what `tidefs salvage` exports of it."""

from tidefs.deploy.admin.offline.cache_export import Export

from .moving import Moving
from .trips import LARGE, shell, write

WORK = (
    "mv v/a v/old; write v/a new; write v/d/c edited; mv v/d v/g; mv v/g/c v/g/h; rm v/b;"
    " rm v/e/f; rmdir v/e; mkdir v/n; mkdir v/n/void; save v/n/saved text; chmod v/old"
)
RESCUED = {
    **dict.fromkeys(["g", "n", "n/void"]),
    "a": b"new",
    "g/h": b"edited",
    "n/saved": b"text",
    "n/empty": b"",
    "large": LARGE * 2,
}


async def work_offline(trip: Moving, top: str = "v/") -> None:
    await trip.hoard()
    await trip.cut()
    await shell(trip.laptop, WORK.replace("v/", top))
    await write(trip.laptop, f"{top}n/empty", b"")
    await write(trip.laptop, f"{top}large", LARGE * 2)
    if top:
        await shell(trip.laptop, "write w/x other; write outside new")


async def exported(trip: Moving, directory):
    """The directory to which `tidefs salvage` has exported the quarantine of the laptop."""
    disk, cache, out = trip.stage._hosts["laptop"].disk, directory / "cache", directory / "out"
    (cache / "aside").mkdir(parents=True)
    out.mkdir()
    for path in filter(disk.exists, ["journal", *(f"aside/{one}" for one in disk.names("aside"))]):
        file = disk.open(path)
        (cache / path).write_bytes(await file.read(0, file.size()))
    export = Export(cache, out, lambda path: None)
    export.run()
    assert not export.problems
    return out


async def salvaged(trip: Moving, directory, top: str = "v"):
    """The exported files below ``top``, and the list of changes."""
    out = await exported(trip, directory)
    root = out / "files" / top
    found = {
        str(one.relative_to(root)): one.read_bytes() if one.is_file() else None
        for one in root.rglob("*")
    }
    return found, (out / "changes.txt").read_text()
