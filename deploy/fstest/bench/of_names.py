"""The cases with many small files and directories."""

import os
import random
from pathlib import Path

from ....fs.limits import KIB
from .contents import expect, piece, read_whole, write_new
from .trial import Trial


def empty_files(trial: Trial) -> None:
    """Create, stat, rename and unlink empty files."""
    paths = _paths(trial, trial.sizes.files)
    with trial.row("create_empty") as timer:
        for path in timer.each(paths):
            _create(path)
    paths = paths[: timer.done]
    mixed = _shuffled(paths)
    for row in trial.both_reads("stat"):
        with trial.row(*row) as timer:
            for path in timer.each(mixed):
                os.stat(path)
        mixed = mixed[: timer.done]
    renamed = [path.with_suffix(".renamed") for path in paths]
    with trial.row("rename") as timer:
        for old, new in timer.each(zip(paths, renamed, strict=True)):
            os.rename(old, new)
    paths = renamed[: timer.done] + paths[timer.done :]
    _expect_only(trial, paths)
    _unlink(trial, "unlink_empty", paths)


def small_files(trial: Trial) -> None:
    """Create, read and unlink files of 4 KiB."""
    paths = _paths(trial, trial.sizes.small_files)
    contents = {path: piece(number, 4 * KIB) for number, path in enumerate(paths)}
    with trial.row("create_4k") as timer:
        for path in timer.each(paths):
            write_new(path, contents[path])
    paths = paths[: timer.done]
    mixed = _shuffled(paths)
    for row in trial.both_reads("read_4k", paths):
        with trial.row(*row) as timer:
            for path in timer.each(mixed):
                expect(read_whole(path), contents[path], path)
        mixed = mixed[: timer.done]
    _unlink(trial, "unlink_4k", paths)


def medium_files(trial: Trial) -> None:
    """Create files of 100 KiB, without and with fsync, and read them."""
    numbers = {}
    for name, synced in (("create_100k", False), ("fsync_100k", True)):
        with trial.row(name) as timer:
            for number in timer.each(range(trial.sizes.medium_files)):
                path = trial.directory / f"{name}-{number}"
                write_new(path, piece(number, 100 * KIB), synced=synced)
                numbers[path] = number
    with trial.row("read_100k_first", trial.empty_caches(numbers)) as timer:
        for path in timer.each(_shuffled(list(numbers))):
            expect(read_whole(path), piece(numbers[path], 100 * KIB), path)


def directories(trial: Trial) -> None:
    """Create and remove empty directories."""
    paths = _paths(trial, trial.sizes.directories)
    for name, work in (("mkdir", Path.mkdir), ("rmdir", Path.rmdir)):
        with trial.row(name) as timer:
            for path in timer.each(paths):
                work(path)
        paths = paths[: timer.done]


def listing(trial: Trial) -> None:
    """List a directory with the attributes of its entries, like ``ls -l``."""
    paths = _paths(trial, trial.sizes.listed)
    filling = trial.timer("filling")
    for path in filling.each(paths):
        _create(path)
    for row in trial.both_reads("ls_l"):
        with trial.row(*row) as timer, os.scandir(trial.directory) as entries:
            for entry in timer.each(entries):
                expect(entry.stat(follow_symlinks=False).st_size, 0, entry.path)
            timer.is_cut |= filling.is_cut
    _expect_only(trial, paths[: filling.done])


def _paths(trial: Trial, count: int) -> list[Path]:
    return [trial.directory / f"entry{number}" for number in range(count)]


def _shuffled(paths: list[Path]) -> list[Path]:
    return random.Random(len(paths)).sample(paths, len(paths))


def _create(path: Path) -> None:
    os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))


def _unlink(trial: Trial, row: str, paths: list[Path]) -> None:
    with trial.row(row) as timer:
        for path in timer.each(paths):
            os.unlink(path)
    _expect_only(trial, paths[timer.done :])


def _expect_only(trial: Trial, paths: list[Path]) -> None:
    if not trial.missing:  # a refused operation can leave a name in either state
        names = sorted(path.name for path in paths)
        expect(sorted(os.listdir(trial.directory)), names, f"the names in {trial.directory}")
