"""All mounts race for names in one directory.

A *claim* is a name that all mounts try to create at the same moment. A *token* is a file that all
mounts rename between a few names.
"""

import errno
import os
from collections import defaultdict, deque
from contextlib import suppress
from itertools import pairwise

from ...testbed.time_source import now_s
from ..model import Check, Step, Verdict, ViolationError
from ..worker import Worker
from .file_calls import sync_directory
from .tree_calls import perform
from .tree_model import Call

ONE_WINNER = "exactly one mount creates a contested name"
CONSERVED = "concurrent renames neither lose nor duplicate a file"
DIRECTORY = "shared"
CLAIM_EVERY_S = 0.5
CLAIM_WAIT_MAX_S = 0.08
TOKENS = 2
PLACES = 3
STEPS_SHOWN = 11


class Races:
    """The races of one round. Each worker calls the methods in its own thread."""

    def __init__(self, workers: list[Worker]) -> None:
        self._workers = workers
        self._began_s = now_s()
        self._attempts: defaultdict[str, list[Step]] = defaultdict(list)
        self._winners: dict[str, str] = {}
        self._renames: list[deque[Step]] = [deque(maxlen=STEPS_SHOWN) for _ in range(TOKENS)]
        self._moves = dict.fromkeys(workers, 0)

    def prepare(self) -> None:
        """Create the directory and the tokens."""
        worker = self._workers[0]
        top = worker.directory / DIRECTORY
        with worker.operation(f"create {DIRECTORY} and its tokens"):
            top.mkdir()
            for token in range(TOKENS):
                (top / f"token-{token}.0").touch()
            sync_directory(top)

    def claim_if_due(self, worker: Worker) -> None:
        """Take part in the next claim if it begins soon."""
        number, elapsed_s = divmod(now_s() - self._began_s, CLAIM_EVERY_S)
        if CLAIM_EVERY_S - elapsed_s <= CLAIM_WAIT_MAX_S:
            worker.pause(CLAIM_EVERY_S - elapsed_s)
            self.claim(worker, f"claim-{number:.0f}")

    def claim(self, worker: Worker, name: str) -> None:
        """Try to create the name. A win counts once it is durable."""
        top, mount = worker.directory / DIRECTORY, worker.mount.name
        verb = worker.rng.choice(("create_exclusive", "mkdir"))
        what = f"{verb.replace('_', ' ')} {DIRECTORY}/{name}, fsync"
        try:
            with worker.operation(what, [errno.EEXIST], file=DIRECTORY, reports=True) as step:
                self._attempts[name].append(step)
                perform(top, Call(verb, (name,)))
                sync_directory(top)
        except FileExistsError:
            return
        if (first := self._winners.setdefault(name, mount)) != mount:
            detail = f"both {first} and {mount} created {DIRECTORY}/{name}"
            raise ViolationError(ONE_WINNER, detail, self._attempts[name], [DIRECTORY])

    def move_token(self, worker: Worker) -> None:
        """Rename a token, trying its names in turn. Only a successful rename counts as checked."""
        token, top = worker.rng.randrange(TOKENS), worker.directory / DIRECTORY
        names = [f"token-{token}.{place}" for place in worker.rng.sample(range(PLACES), PLACES)]
        for old, new in pairwise([*names, names[0]]):
            what = f"rename {DIRECTORY}/{old} to {new}"
            with suppress(FileNotFoundError):
                with worker.operation(what, [errno.ENOENT], file=DIRECTORY) as step:
                    os.rename(top / old, top / new)
                self._renames[token].append(step)
                self._moves[worker] += 1
                return

    def check(self) -> list[Check]:
        """Check the final listing on every mount."""
        for worker in self._workers:
            with worker.operation(f"list {DIRECTORY}") as step:
                names = os.listdir(worker.directory / DIRECTORY)
            self._check_tokens(names, step)
            self._check_claims(names, step)
        return [
            Check("namespace", ONE_WINNER, Verdict.PASSED, len(self._attempts)),
            Check("namespace", CONSERVED, Verdict.PASSED, sum(self._moves.values())),
        ]

    def _check_tokens(self, names: list[str], listing: Step) -> None:
        for token, renames in enumerate(self._renames):
            found = sorted(name for name in names if name.startswith(f"token-{token}."))
            if len(found) != 1:
                listing.result = ", ".join(found) or f"no token-{token}"
                detail = f"token-{token} has {len(found)} names on {listing.mount}"
                raise ViolationError(CONSERVED, detail, [*renames, listing], [DIRECTORY])

    def _check_claims(self, names: list[str], listing: Step) -> None:
        for name, attempts in self._attempts.items():
            if name in self._winners and names.count(name) != 1:
                listing.result = f"{name} {names.count(name)} times"
                detail = (
                    f"{self._winners[name]} created {name}; {listing.mount} lists {listing.result}"
                )
                raise ViolationError(ONE_WINNER, detail, [*attempts, listing], [DIRECTORY])
            if all(step.result == "EEXIST" for step in attempts):
                detail = (
                    f"every attempt to create the new name {DIRECTORY}/{name} found it existing"
                )
                raise ViolationError(ONE_WINNER, detail, attempts, [DIRECTORY])
