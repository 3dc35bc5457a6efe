"""Traces of scripted programs, and their crash states."""

import itertools
import random

from tidefs.client import call_trace as trace
from tidefs.client.modes import MODES
from tidefs.deploy.fstest.stress.crash_states.model.calls import read_run
from tidefs.deploy.fstest.stress.crash_states.model.crashes import Search
from tidefs.deploy.fstest.stress.crash_states.model.persistence import (
    changes_if_only_synced,
    changes_in_mode,
)
from tidefs.deploy.fstest.stress.crash_states.model.trees import content_of
from tidefs.fs.attributes import Kind

SYNCED = "synced"
RULES = [*MODES, SYNCED]
TOP, FILES, OUTPUT = 2, 3, 4
PROCESS = 7
LARGE = b"." * 20_000


class Script:
    """Writes the trace of one process. A file's handle is its inode number."""

    def __init__(self, owner=(0, 0), **existing):
        self.records = []
        self.inodes = {".": FILES}
        self.owner = owner
        self._numbers = itertools.count(10)
        self.add(trace.Created(1, b"top", TOP, Kind.DIRECTORY, 0o755, *owner))
        self.add(trace.Created(TOP, b"files", FILES, Kind.DIRECTORY, 0o755, *owner))
        for name, data in existing.items():
            self.create(name).write(name, data).close(name)
        self.add(trace.Created(TOP, b"output", OUTPUT, Kind.FILE, 0o644, *owner))

    def add(self, record):
        self.records.append(record)
        return self

    def place(self, path):
        directory, _, name = path.rpartition("/")
        return self.inodes[directory or "."], name.encode()

    def make(self, path, kind, mode=0o755, target=b""):
        inode = self.inodes[path] = next(self._numbers)
        return self.add(trace.Created(*self.place(path), inode, kind, mode, *self.owner, 0, target))

    def create(self, path):
        return self.make(path, Kind.FILE, 0o644).open(path)

    def open(self, path, **flags):
        return self.add(trace.Opened(self.inodes[path], self.inodes[path], **flags))

    def write(self, path, data, offset=0, *, appends=False, owner=PROCESS):
        inode = self.inodes[path]
        return self.add(trace.Written(inode, inode, offset, data, appends, owner))

    def close(self, path, owner=PROCESS):
        inode = self.inodes[path]
        self.add(trace.Closed(inode, inode, owner, False, len(self.records)))
        return self.add(trace.Released(inode, inode))

    def sync(self, path, *, data_only=False, overlaps=0, ranges=None):
        covers = len(self.records) - overlaps
        return self.add(trace.Synced(self.inodes[path], data_only, covers, ranges))

    def truncate(self, path, size):
        return self.add(trace.Resized(self.inodes[path], self.inodes[path], size))

    def rename(self, path, new):
        self.inodes[new] = self.inodes[path]
        return self.add(trace.Renamed(*self.place(path), *self.place(new)))

    def remove(self, path):
        return self.add(trace.Removed(*self.place(path)))

    def print(self, text=b"done\n"):
        return self.add(trace.Written(OUTPUT, OUTPUT, 0, text, True, PROCESS))

    def run(self):
        records = [*self.records, trace.Removed(TOP, b"output")]
        encoded = b"".join(itertools.starmap(trace.encode, enumerate(records)))
        return read_run(trace.decode(encoded), "top")

    def search(self, rules, seed=0, *, in_mode=changes_in_mode, **limit):
        run = self.run()
        is_mode = rules in MODES
        changes = in_mode(run, MODES[rules]) if is_mode else changes_if_only_synced(run)
        search = Search(run, changes)
        for _ in search.steps(random.Random(seed).shuffle, **limit):
            pass
        return search

    def states(self, rules, *, printed=False, in_mode=changes_in_mode):
        """The states as text, with the first bytes of each file. ``printed``: after any output."""
        search = self.search(rules, in_mode=in_mode)
        assert search.is_complete
        crashes = [crash for one, crash in search.found.items() if one.printed_bytes or not printed]
        return {as_text(search.tree(crash)) for crash in crashes}

    def contents(self, rules, *, printed=False):
        """The data of each file in each state."""
        search = self.search(rules)
        assert search.is_complete
        return {
            data_of(content_of(inode.edits))
            for state, crash in search.found.items()
            if state.printed_bytes or not printed
            for inode in search.tree(crash).paths.values()
            if inode.node.kind is Kind.FILE
        }


def as_text(tree):
    return " ".join(
        f"{path[2:].decode()}={data_of(content_of(inode.edits))[:3].decode()}"
        for path, inode in tree.paths.items()
        if inode.node.kind is Kind.FILE
    )


def data_of(content):
    data = bytearray(content.size)
    for offset, piece in content.pieces():
        data[offset : offset + len(piece)] = piece
    return bytes(data)
