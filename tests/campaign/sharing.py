"""Campaigns in which two mounts write to one SQLite database or one git repository.

``shared_sqlite`` is a call of `tidefs stress`, which has no workload for git. ``shared_git`` checks
that each mount sees the other's commit and a clean working tree, that concurrent pushes and gc
lose no commit, that `git fsck` passes, and that the cluster then reports no problem.
"""

import argparse
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from registry import campaign
from tidefs.tests.campaign.steps import CampaignError, check_status, run, say, stress
from tidefs.tests.live_cluster import temporary_cluster

MODES = ("nfs", "uncached", "strict")
"""The modes to test, unless --mode selects one."""


@campaign
def shared_sqlite(options: argparse.Namespace) -> None:
    """All mounts write one SQLite database; successive rounds vary the journal mode."""
    for mode in [options.mode] if options.mode else MODES:
        stress(mode, "--workload", "sqlite", "--fault", "none", "--duration", "2m")


def _at_once(works: list[Callable[[], object]]) -> None:
    """Run each function in a thread, wait for all, and raise the first error."""
    complaints: list[BaseException] = []

    def guarded(work: Callable[[], object]) -> None:
        try:
            work()
        except (CampaignError, OSError, subprocess.SubprocessError) as error:
            complaints.append(error)

    threads = [threading.Thread(target=guarded, args=(work,)) for work in works]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if complaints:
        raise complaints[0]


GIT = ("git", "-c", "user.name=t", "-c", "user.email=t@example.org", "-c", "safe.directory=*")
GIT_TURNS = 40
GIT_AT_ONCE = 30
PUSH_TRIES_MAX = 200
STALE_S = {"nfs": 3.5}
"""Mode nfs caches the attributes of recently changed files for 3 s (docs/spec/modes.md). Git
reads the files that appear changed, so the status is clean after that time. The other modes never
return stale attributes."""


@campaign
def shared_git(options: argparse.Namespace) -> None:
    """Two mounts commit, push, fetch and gc in one git repository, in turn and at once; fsck."""
    with temporary_cluster(3, 3) as cluster:
        for mode in [options.mode] if options.mode else MODES:
            points = [cluster.mount(f"{mode}-{n}", "--mode", mode) for n in (1, 2)]
            _commit_in_turn([point / f"{mode}-tree" for point in points], STALE_S.get(mode, 0))
            say(f"git, {mode}: {GIT_TURNS} commits in turn in one working tree, with gc and fsck")
            tries = _push_at_once(points, mode)
            say(
                f"git, {mode}: 2 x {GIT_AT_ONCE} commits pushed to one branch at once with"
                f" {tries} tries, gc meanwhile: fsck finds nothing, no commit is missing"
            )
            for point in points:
                cluster.umount(point)
        check_status(cluster)


def _git(directory: Path, *words: str | Path) -> str:
    return run(*GIT, *words, cwd=directory)


def _commit_in_turn(trees: list[Path], stale_s: float) -> None:
    """Commit alternately through two mounts to one working tree and index. ``stale_s`` is how long
    stat(2) may return a stale size, which git treats as a change."""
    run(*GIT, "init", "-q", "-b", "main", trees[0])
    for turn in range(GIT_TURNS):
        tree = trees[turn % 2]
        (tree / f"file-{turn}").write_text(f"{turn}\n" * 100)
        (tree / "common").write_text(f"{turn}\n")
        _git(tree, "add", ".")
        _git(tree, "commit", "-qm", f"turn {turn}")
        if turn % 10 == 9:
            _git(tree, "gc", "-q")
        other = trees[(turn + 1) % 2]
        began_s = time.monotonic()
        while changes := _git(other, "status", "--porcelain"):
            if time.monotonic() - began_s > stale_s:
                raise CampaignError(f"turn {turn}: the other mount sees changes:\n{changes}")
        count = int(_git(other, "rev-list", "--count", "HEAD"))
        if count != turn + 1:
            raise CampaignError(f"turn {turn}: the other mount sees {count} commits")
    for tree in trees:
        _git(tree, "fsck", "--full", "--strict")


def _push_at_once(points: list[Path], mode: str) -> int:
    """Push from a clone on each mount to one branch of a bare repository; return the attempts."""
    bares = [point / f"{mode}-bare.git" for point in points]
    run(*GIT, "init", "-q", "--bare", "-b", "main", bares[0])
    _git(bares[0], "config", "receive.autogc", "false")
    clones = [point / f"{mode}-clone-{number}" for number, point in enumerate(points)]
    for clone, bare in zip(clones, bares, strict=True):
        run(*GIT, "clone", "-q", bare, clone)
        _git(clone, "config", "gc.auto", "0")
    (clones[0] / "first").write_text("first\n")
    _git(clones[0], "add", ".")
    _git(clones[0], "commit", "-qm", "first")
    _git(clones[0], "push", "-q", "origin", "main")
    tries: list[int] = []
    ended = threading.Event()

    def push(number: int) -> None:
        tries.append(_commit_and_push(clones[number], f"clone-{number}"))

    def collect() -> None:
        turn = 0
        while not ended.is_set():
            _git(bares[turn % 2], "gc", "-q")
            turn += 1

    def push_both() -> None:
        try:
            _at_once([lambda: push(0), lambda: push(1)])
        finally:
            ended.set()

    _at_once([push_both, collect])
    for bare, clone in zip(bares, clones, strict=True):
        _git(bare, "fsck", "--full", "--strict")
        count = int(_git(bare, "rev-list", "--count", "main"))
        if count != 2 * GIT_AT_ONCE + 1:
            raise CampaignError(f"{bare} has {count} commits")
        _git(clone, "pull", "-q", "--rebase", "origin", "main")
    for clone in clones:
        run("rm", "-rf", clone / ".git")
    compared = [sorted(path.name for path in clone.iterdir()) for clone in clones]
    if compared[0] != compared[1] or len(compared[0]) != 2 * GIT_AT_ONCE + 1:
        raise CampaignError(f"the clones hold {len(compared[0])} and {len(compared[1])} files")
    return sum(tries)


def _commit_and_push(clone: Path, name: str) -> int:
    """Commit and push GIT_AT_ONCE times, rebasing after a rejected push; return the attempts."""
    tries = 0
    for number in range(GIT_AT_ONCE):
        _git(clone, "pull", "-q", "--rebase", "origin", "main")
        (clone / f"{name}-{number}").write_text(f"{number}\n")
        _git(clone, "add", ".")
        _git(clone, "commit", "-qm", f"{name} {number}")
        for _ in range(PUSH_TRIES_MAX):
            tries += 1
            try:
                _git(clone, "push", "-q", "origin", "main")
                break
            except CampaignError as error:
                if not any(word in str(error) for word in ("rejected", "cannot lock ref")):
                    raise
            _git(clone, "pull", "-q", "--rebase", "origin", "main")
        else:
            raise CampaignError(f"{name}: {PUSH_TRIES_MAX} pushes were refused")
    return tries
