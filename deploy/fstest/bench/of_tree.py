"""The case with a source tree: unpack it, read it, commit it with Git, and remove it."""

import os
import shutil
import tempfile
from pathlib import Path

from .contents import expect, read_whole
from .library import LIBRARY, library_files, pack
from .programs import run
from .timer import Timer
from .trial import Trial

PATIENCE = 8
PATIENCE_MIN_S = 5
"""A program cannot stop at the limit of a row. It is killed after PATIENCE times that limit."""

_GIT = (
    "git",
    "-c",
    "user.name=bench",
    "-c",
    "user.email=bench@localhost",
    "-c",
    "gc.auto=0",
    "-c",
    "maintenance.auto=false",  # git-gc(1) would run in the background
)


def source_tree(trial: Trial) -> None:
    """Each row counts the files of the tree."""
    tree = trial.directory / "tree"
    tree.mkdir()
    names = library_files(trial.sizes.tree_file_bytes)[: trial.sizes.tree_files]
    with trial.row("untar") as timer:
        for batch in timer.batches(len(names)):
            with tempfile.TemporaryFile() as archive:
                with timer.paused():
                    pack(names[batch.start : batch.stop], archive)
                    archive.seek(0)
                command = ["tar", "--no-same-owner", "-xf", "-"]
                run(command, tree, timer, _timeout_s(trial), stdin=archive)
    if "untar" not in trial.samples:
        return
    files = timer.done
    is_cut = timer.is_cut
    contents = {tree / name: (LIBRARY / name).read_bytes() for name in names[:files]}
    paths = list(contents)
    for row in trial.both_reads("tree_read", paths):
        with trial.row(*row) as timer:
            for path in timer.each(paths):
                expect(read_whole(path), contents[path], path)
        paths = paths[: timer.done]
    with trial.attempt("git_commit", "git_status_first", "git_status_again"):
        _commit(trial, tree, files, is_cut)
    with trial.row("tree_rm") as timer:
        shutil.rmtree(tree)
        timer.done = files
        timer.is_cut = is_cut


def _commit(trial: Trial, tree: Path, files: int, is_cut: bool) -> None:
    # With GIT_DIR, Git neither finds an enclosing repository nor checks the owner (git(1)).
    variables = {
        "GIT_DIR": os.fspath(tree / ".git"),
        "GIT_WORK_TREE": os.fspath(tree),
        "GIT_CONFIG_NOSYSTEM": "1",
    }

    def git(timer: Timer, *words: str) -> str:
        timer.done = files
        timer.is_cut = is_cut
        return run([*_GIT, *words], tree, timer, _timeout_s(trial), variables=variables)

    with trial.row("git_commit") as timer:
        git(timer, "init", "-q", "--template=")
        git(timer, "add", ".")
        git(timer, "commit", "-q", "-m", "Add the tree")
    if "git_commit" in trial.samples:
        for row in trial.both_reads("git_status"):
            with trial.row(*row) as timer:
                expect(git(timer, "status", "--porcelain"), "", f"git status in {tree}")


def _timeout_s(trial: Trial) -> float:
    return max(PATIENCE * trial.limit_s, PATIENCE_MIN_S)
