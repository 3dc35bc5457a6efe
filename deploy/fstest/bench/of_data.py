"""The cases that read and write within one file."""

import os
import random
from pathlib import Path

from ....fs.limits import KIB, MIB
from .contents import expect, piece, read_whole, write_all
from .trial import Trial

PAGE = 4 * KIB


def stream(trial: Trial) -> None:
    """Write and read a large file sequentially, then at random offsets."""
    path = trial.directory / "stream"
    with trial.row("seq_write") as timer, open(path, "xb", buffering=0) as file:
        for batch in timer.batches(trial.sizes.stream_mib):
            for number in batch:
                write_all(file, piece(number, MIB))
            os.fsync(file.fileno())
    size_mib = read_mib = timer.done
    if not size_mib:
        return
    for row in trial.both_reads("seq_read", [path]):
        with trial.row(*row) as timer, open(path, "rb") as reader:
            for number in timer.each(range(read_mib)):
                found = reader.read(MIB)
                with timer.paused():
                    expect(found, piece(number, MIB), f"MiB {number} of {path}")
        read_mib = timer.done
    _random_access(trial, path, size_mib)


def _random_access(trial: Trial, path: Path, size_mib: int) -> None:
    pages = range(0, size_mib * MIB, PAGE)
    offsets = random.Random(3).sample(pages, min(trial.sizes.random_ops, len(pages)))
    caches = trial.empty_caches([path])
    with trial.row("rand_read_4k", caches) as timer, open(path, "rb", buffering=0) as file:
        for offset in timer.each(offsets):
            found = os.pread(file.fileno(), PAGE, offset)
            expect(found, piece(offset // MIB, PAGE, offset % MIB), path)
    with trial.row("rand_write_4k") as timer, open(path, "r+b", buffering=0) as file:
        for batch in timer.batches(len(offsets)):
            for number in batch:
                file.seek(offsets[number])
                write_all(file, piece(number, PAGE))
            os.fsync(file.fileno())
    with open(path, "rb", buffering=0) as file:
        for number in trial.planned_timer(None).each(range(timer.done)):
            expect(os.pread(file.fileno(), PAGE, offsets[number]), piece(number, PAGE), path)


def durable(trial: Trial) -> None:
    """Extend a file by 4 KiB and sync it, repeatedly."""
    path = trial.directory / "journal"
    with trial.row("fsync_4k") as timer, open(path, "xb", buffering=0) as file:
        for number in timer.each(range(trial.sizes.fsyncs)):
            write_all(file, piece(number, PAGE))
            os.fsync(file.fileno())
    _verify_records(trial, path, timer.done, PAGE)


def appending(trial: Trial) -> None:
    """Append records of 1 KiB with O_APPEND."""
    path = trial.directory / "records"
    with trial.row("append_1k") as timer, open(path, "ab", buffering=0) as file:
        for batch in timer.batches(trial.sizes.appends):
            for number in batch:
                write_all(file, piece(number, KIB))
            os.fsync(file.fileno())
    _verify_records(trial, path, timer.done, KIB)


def _verify_records(trial: Trial, path: Path, count: int, length: int) -> None:
    if not trial.missing:
        expect(read_whole(path), b"".join(piece(number, length) for number in range(count)), path)
