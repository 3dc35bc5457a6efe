"""Compare the performance of a directory with that of a local one, as a Markdown table.

    tests/bench/table.py DIR [--label X] [--local DIR2] [--remount COMMAND] [--quick] ...

Both directories are measured alternately in the same run, because a machine's speed varies over
time and only the ratio is meaningful. The ratio is of speeds: 0.50 means half as fast as the local
directory. Each figure is the median of the rounds.

"cold" means that the kernel's caches were dropped (drop_caches needs root; without it, the rows are
named "not_cold"). With --remount, DIR is also remounted, which empties the client's caches. The
caches of the servers and the disk stay warm.

The data is pseudo-random, to defeat compression and deduplication. Data that is read back is
verified, and a mismatch aborts the run.
"""

import argparse
import os
import random
import shutil
import statistics
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

KIB = 1024
MIB = 1024 * KIB

Figure = tuple[str, str, float]
"""The case name, the unit (lower is better for s, higher for all others), and the value."""


@dataclass(frozen=True)
class Sizes:
    """The workload size of each case."""

    files: int = 2000
    small_files: int = 1000
    listed: int = 10000
    directories: int = 1000
    stream_mib: int = 512
    random_ops: int = 4096
    fsyncs: int = 500
    appends: int = 5000
    cycles: int = 300
    workers: int = 4


QUICK = Sizes(
    files=200,
    small_files=100,
    listed=1000,
    directories=100,
    stream_mib=32,
    random_ops=256,
    fsyncs=50,
    appends=500,
    cycles=30,
)


class WrongAnswerError(Exception):
    """The data read differs from the data written."""


class Stopwatch:
    """Measures the time since its creation."""

    def __init__(self) -> None:
        self._start = time.perf_counter()

    def seconds(self) -> float:
        return max(time.perf_counter() - self._start, 1e-9)

    def rate(self, done: float) -> float:
        return done / self.seconds()


class Data:
    """Reproducible pseudo-random data, selected by number."""

    def __init__(self) -> None:
        self._bytes = random.Random(7).randbytes(4 * MIB)

    def piece(self, number: int, length: int) -> bytes:
        """``length`` bytes, at most 2 MiB."""
        start = number * 769_231 % (2 * MIB)
        return self._bytes[start : start + length]


DATA = Data()


def expect(found: object, wanted: object, what: str) -> None:
    """Raise WrongAnswerError unless the values are equal."""
    if found != wanted:
        raise WrongAnswerError(f"{what}: not what was written")


def settle() -> None:
    """Flush earlier writes, so that they do not slow down the next case."""
    os.sync()


class Remounting:
    """Holds the command, if any, that remounts the directory under measurement."""

    command = ""


def forget(level: int) -> bool:
    """Empty the kernel's caches (2: names and attributes, 3: also data); False if not allowed."""
    settle()
    if Remounting.command:
        run("sh", "-c", Remounting.command)
    try:
        Path("/proc/sys/vm/drop_caches").write_text(str(level))
    except OSError:
        return False
    return True


def cold(name: str, level: int) -> str:
    """Drop the caches and return the case name, with "_not_cold" if that is not permitted."""
    return name if forget(level) else name.replace("_cold", "_not_cold")


def write_new(path: Path, data: bytes) -> None:
    with open(path, "xb", buffering=0) as file:
        written = file.write(data)
    expect(written, len(data), f"{path}: a short write")


def read_whole(path: Path) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def in_another_order(paths: list[Path]) -> list[Path]:
    return random.Random(len(paths)).sample(paths, len(paths))


# --- the cases: each is given an empty directory and yields figures -----------------------------


def empty_files(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    paths = [directory / f"f{number}" for number in range(sizes.files)]
    settle()
    watch = Stopwatch()
    for path in paths:
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))
    yield "create_empty", "files/s", watch.rate(len(paths))
    mixed = in_another_order(paths)
    for name in (cold("stat_cold", 2), "stat_warm"):
        watch = Stopwatch()
        for path in mixed:
            os.stat(path)
        yield name, "ops/s", watch.rate(len(paths))
    settle()
    watch = Stopwatch()
    for path in paths:
        os.rename(path, f"{path}.renamed")
    yield "rename", "ops/s", watch.rate(len(paths))
    expect(len(os.listdir(directory)), len(paths), "the names after the renaming")
    settle()
    watch = Stopwatch()
    for path in paths:
        os.unlink(f"{path}.renamed")
    yield "unlink_empty", "ops/s", watch.rate(len(paths))
    expect(os.listdir(directory), [], "the names after the unlinking")


def small_files(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    paths = [directory / f"s{number}" for number in range(sizes.small_files)]
    contents = {path: DATA.piece(number, 4 * KIB) for number, path in enumerate(paths)}
    settle()
    watch = Stopwatch()
    for path, content in contents.items():
        write_new(path, content)
    yield "create_4k", "files/s", watch.rate(len(paths))
    mixed = in_another_order(paths)
    for name in (cold("small_read_cold", 3), "small_read_warm"):
        watch = Stopwatch()
        for path in mixed:
            expect(read_whole(path), contents[path], str(path))
        yield name, "files/s", watch.rate(len(paths))
    settle()
    watch = Stopwatch()
    for path in paths:
        os.unlink(path)
    yield "unlink_4k", "ops/s", watch.rate(len(paths))


def directories(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    paths = [directory / f"d{number}" for number in range(sizes.directories)]
    settle()
    for name, work in (("mkdir", os.mkdir), ("rmdir", os.rmdir)):
        watch = Stopwatch()
        for path in paths:
            work(path)
        yield name, "ops/s", watch.rate(len(paths))


def listing(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    for number in range(sizes.listed):
        os.close(os.open(directory / f"entry{number}", os.O_CREAT | os.O_WRONLY, 0o644))
    for name in (cold("ls_l_cold", 2), "ls_l_warm"):
        watch = Stopwatch()
        with os.scandir(directory) as entries:
            seen = sum(entry.stat(follow_symlinks=False).st_size == 0 for entry in entries)
        yield name, "entries/s", watch.rate(seen)
        expect(seen, sizes.listed, "the number of entries")


def source_tree(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    archive = library_archive(sizes)
    settle()
    watch = Stopwatch()
    run("tar", "-xf", archive, "-C", directory)
    yield "untar", "s", watch.seconds()
    for name in (cold("tree_cat_cold", 3), "tree_cat_warm"):
        watch = Stopwatch()
        total = sum(len(read_whole(path)) for path in directory.rglob("*") if path.is_file())
        yield name, "s", watch.seconds()
    with tarfile.open(archive) as packed:
        expect(total, sum(member.size for member in packed), "the size of all files")
        for member in packed:
            content = packed.extractfile(member)
            assert content is not None
            expect(read_whole(directory / member.name), content.read(), member.name)
    if shutil.which("git"):
        yield from git(directory)
    settle()
    watch = Stopwatch()
    shutil.rmtree(directory)
    yield "tree_rm", "s", watch.seconds()


def git(directory: Path) -> Iterator[Figure]:
    me = ["-c", "user.name=bench", "-c", "user.email=bench@localhost"]
    settle()
    watch = Stopwatch()
    run("git", "-C", directory, "init", "-q")
    run("git", "-C", directory, "add", ".")
    run("git", "-C", directory, *me, "commit", "-q", "-m", "all of it")
    yield "git_commit", "s", watch.seconds()
    for name in (cold("git_status_cold", 2), "git_status_warm"):
        watch = Stopwatch()
        changes = run("git", "-C", directory, "status", "--porcelain")
        yield name, "s", watch.seconds()
        expect(changes, "", "git status")


def stream(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    path = directory / "stream"
    megabytes = sizes.stream_mib * MIB / 1e6
    settle()
    watch = Stopwatch()
    with open(path, "xb", buffering=0) as file:
        for number in range(sizes.stream_mib):
            expect(file.write(DATA.piece(number, MIB)), MIB, "a short write")
        os.fsync(file.fileno())
    yield "seq_write", "MB/s", watch.rate(megabytes)
    for name in (cold("seq_read_cold", 3), "seq_read_warm"):
        watch = Stopwatch()
        with open(path, "rb", buffering=0) as file:
            while file.read(MIB):
                pass
        yield name, "MB/s", watch.rate(megabytes)
    with open(path, "rb", buffering=MIB) as file:
        for number in range(sizes.stream_mib):
            expect(file.read(MIB), DATA.piece(number, MIB), f"MiB {number} of the stream")
    yield from random_access(path, sizes)


def random_access(path: Path, sizes: Sizes) -> Iterator[Figure]:
    """Read and write 4 KiB at random offsets of the file that `stream` wrote."""
    places = random.Random(3).sample(range(sizes.stream_mib * 256), sizes.random_ops)
    forget(3)
    descriptor = os.open(path, os.O_RDWR)
    try:
        watch = Stopwatch()
        for place in places:
            found = os.pread(descriptor, 4 * KIB, place * 4 * KIB)
            start = place % 256 * 4 * KIB
            expect(found, DATA.piece(place // 256, MIB)[start : start + 4 * KIB], f"page {place}")
        yield "rand_read_4k", "ops/s", watch.rate(len(places))
        settle()
        watch = Stopwatch()
        for number, place in enumerate(places):
            os.pwrite(descriptor, DATA.piece(number, 4 * KIB), place * 4 * KIB)
        os.fsync(descriptor)
        yield "rand_write_4k", "ops/s", watch.rate(len(places))
        for number, place in enumerate(places):
            found = os.pread(descriptor, 4 * KIB, place * 4 * KIB)
            expect(found, DATA.piece(number, 4 * KIB), f"page {place}, overwritten")
    finally:
        os.close(descriptor)


def durable(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    settle()
    with open(directory / "journal", "xb", buffering=0) as file:
        watch = Stopwatch()
        for number in range(sizes.fsyncs):
            file.write(DATA.piece(number, 4 * KIB))
            os.fsync(file.fileno())
        yield "fsync_4k", "ops/s", watch.rate(sizes.fsyncs)
    wanted = b"".join(DATA.piece(number, 4 * KIB) for number in range(sizes.fsyncs))
    expect(read_whole(directory / "journal"), wanted, "the journal")


def appending(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    settle()
    with open(directory / "records", "ab", buffering=0) as file:
        watch = Stopwatch()
        for number in range(sizes.appends):
            file.write(DATA.piece(number, KIB))
        os.fsync(file.fileno())
        yield "append_1k", "records/s", watch.rate(sizes.appends)
    wanted = b"".join(DATA.piece(number, KIB) for number in range(sizes.appends))
    expect(read_whole(directory / "records"), wanted, "the records")


def several_at_once(directory: Path, sizes: Sizes) -> Iterator[Figure]:
    """Parallel processes, each in its own directory: write a 16 KiB file, read it, unlink it."""
    settle()
    watch = Stopwatch()
    children = []
    for worker in range(sizes.workers):
        child = os.fork()
        if child == 0:
            status = 1
            try:
                cycles(directory / f"w{worker}", worker, sizes.cycles)
                status = 0
            finally:
                os._exit(status)
        children.append(child)
    outcomes = [os.waitpid(child, 0)[1] for child in children]
    yield f"mixed_p{sizes.workers}", "cycles/s", watch.rate(sizes.cycles * sizes.workers)
    expect(outcomes, [0] * sizes.workers, "the outcome of the processes")


def cycles(directory: Path, worker: int, count: int) -> None:
    directory.mkdir()
    for number in range(count):
        path, content = directory / f"c{number}", DATA.piece(number * 31 + worker, 16 * KIB)
        write_new(path, content)
        expect(read_whole(path), content, str(path))
        path.unlink()


CASES: dict[str, Callable[[Path, Sizes], Iterator[Figure]]] = {
    "files": empty_files,
    "small": small_files,
    "folders": directories,
    "listing": listing,
    "tree": source_tree,
    "stream": stream,
    "durable": durable,
    "append": appending,
    "mixed": several_at_once,
}


# --- the run -------------------------------------------------------------------------------------


def run(*command: str | Path) -> str:
    """The output of a program that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise WrongAnswerError(f"{command[0]} ended with {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def library_archive(sizes: Sizes) -> Path:
    """A tar archive of Python's standard library, stored in the temporary directory."""
    library = Path(sysconfig.get_path("stdlib"))
    quick = sizes is QUICK
    name = f"tidefs-bench-{sys.version_info.minor}-{os.getuid()}{'-quick' if quick else ''}.tar"
    archive = Path(tempfile.gettempdir()) / name
    if not archive.exists():
        unfinished = archive.with_suffix(f".{os.getpid()}")
        with tarfile.open(unfinished, "w") as packed:
            for path in sorted((library / "asyncio" if quick else library).rglob("*")):
                left_out = {"__pycache__", "site-packages"} & set(path.parts)
                if path.is_file() and not path.is_symlink() and not left_out:
                    packed.add(path, path.relative_to(library))
        unfinished.rename(archive)
    return archive


def tell(text: str) -> None:
    """Print a progress message."""
    sys.stderr.write(text + "\n")


def measure(top: Path, name: str, sizes: Sizes) -> list[Figure]:
    """One round of one case below ``top``."""
    directory = Path(tempfile.mkdtemp(prefix=f"bench-{name}-", dir=top))
    try:
        return list(CASES[name](directory, sizes))
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def table(label: str, found: dict[str, dict[str, list[float]]], units: dict[str, str]) -> str:
    """Format the figures as Markdown. ``found`` is keyed by case, then "measured" or "local"."""
    lines = [f"| case | unit | {label} | local | ratio |", "|---|---|---:|---:|---:|"]
    ratios = []
    for case, places in found.items():
        ours, local = (statistics.median(places[place]) for place in ("measured", "local"))
        ratio = local / ours if units[case] == "s" else ours / local
        ratios.append(ratio)
        cells = [case, units[case], number(ours), number(local), f"{ratio:.3f}"]
        lines.append(f"| {' | '.join(cells)} |")
    lines.append(f"| geometric mean | | | | {statistics.geometric_mean(ratios):.3f} |")
    return "\n".join(lines)


def number(value: float) -> str:
    """Format a figure with at least three significant digits."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("directory", metavar="DIR", type=Path, help="the directory to measure")
    parser.add_argument("--label", default="measured", help="the column heading for DIR")
    parser.add_argument("--local", type=Path, default=Path(tempfile.gettempdir()), metavar="DIR2")
    parser.add_argument("--remount", default="", metavar="COMMAND", help="a command to remount DIR")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help=f"the cases to run: {','.join(CASES)}")
    parser.add_argument("--quick", action="store_true", help="a smoke test: small sizes, one round")
    found = parser.parse_args()
    found.cases = found.only.split(",") if found.only else list(CASES)
    if unknown := set(found.cases) - set(CASES):
        parser.error(f"no such case: {', '.join(sorted(unknown))}")
    for directory in (found.directory, found.local):
        if not directory.is_dir():
            parser.error(f"{directory} is not a directory")
    if found.directory.stat().st_dev == found.local.stat().st_dev:
        tell(f"note: {found.directory} and {found.local} are the same file system")
    return found


def main() -> int:
    asked = arguments()
    sizes = QUICK if asked.quick else Sizes()
    found: dict[str, dict[str, list[float]]] = {}
    units: dict[str, str] = {}
    for name in asked.cases:
        for _ in range(1 if asked.quick else asked.rounds):
            for place, top in (("local", asked.local), ("measured", asked.directory)):
                tell(f"{name}: {top}")
                Remounting.command = asked.remount if place == "measured" else ""
                try:
                    figures = measure(top, name, sizes)
                except WrongAnswerError as error:
                    tell(f"WRONG in {name} on {top}: {error}")
                    return 1
                for case, unit, value in figures:
                    units[case] = unit
                    found.setdefault(case, {}).setdefault(place, []).append(value)
    sys.stdout.write(table(asked.label, found, units) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
