"""The history of each golden log. ``record_logs.py`` runs this under release 0.7."""

import lzma
import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import log_scenes as scenes
import msgpack
from tidefs.fs.codec import convert, pack
from tidefs.fs.messages.base import reply_type
from tidefs.fs.messages.meta import Change
from tidefs.fs.messages.quotas import SetQuota
from tidefs.fs.messages.trash import RestoreEntries
from tidefs.metaserver.state import entries
from tidefs.tests.sim.harness.ports import EPOCH_NS

HERE = Path(__file__).parent
VERSIONS = {"0.1": 0, "fe62501": 1, "0.2": 2, "0.3": 3, "0.4": 4, "0.5": 5, "0.6": 6, "0.7": 6}
DIGEST_EVERY = 5
SLOTS = 16


class Log:
    """A log that releases continue in turn. Unless it ``is_checked``, they log every request."""

    def __init__(self, name, sources):
        self.name, self._sources = name, sources
        self.is_checked = True
        self.version = self.session = self._sequence = 0
        self.now_ns = EPOCH_NS
        self.entries, self._replies, self._digests, self._checkpoints = [], [], {}, {}
        self._releases = []
        self.release = self._leader = None

    def lead(self, release, version):
        """Let a release continue from a checkpoint in a new term, and raise the version."""
        items = self._stop() if self._leader else {}
        self.release = release
        self._releases.append((len(self.entries) + 1, release))
        self._leader = subprocess.Popen(
            [sys.executable, HERE / "log_leader.py"],
            env=os.environ | {"PYTHONPATH": str(self._sources / release)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self._answers = msgpack.Unpacker(self._leader.stdout.raw, strict_map_key=False)
        self._leader.stdin.write(pack((items, len(self._releases), self.now_ns)))
        self.do(entries.Noop())
        if not items:
            self.do(entries.FormatCluster("golden", 2, 0o777, 0, 0))
        self.raise_version(version)
        self.session = scenes.start_session(self)

    def raise_version(self, version):
        if version > self.version:
            assert self.do(entries.RaiseVersion(version, 12_000))
            self.version = version

    def has(self, version):
        """Whether a leader may log what only the rules of this version call for."""
        return self.version >= version or not self.is_checked

    def do(self, request, payload=b"", session=None):
        """The reply; None if the request fails or is not logged."""
        return self.race((request, payload, session))[0]

    def race(self, *changes):
        """Like ``do``, for requests that all are checked before the first is applied. Each is a
        request, or a tuple of the arguments of ``do``."""
        changes = [one if isinstance(one, tuple) else (one, b"", None) for one in changes]
        self.now_ns += 10**9
        sent = [self._as_sent(*change) for change in changes]
        outcomes = self._call("submit", self.now_ns, sent, self.is_checked)
        return [self._note(one[0], outcome) for one, outcome in zip(changes, outcomes, strict=True)]

    def checkpoint(self):
        self._checkpoints[len(self.entries)] = items = self._call("store")
        return items

    def save(self):
        self._stop()
        log = {
            "releases": self._releases,
            "entries": self.entries,
            "replies": self._replies,
            "digests": self._digests,
            "checkpoints": self._checkpoints,
        }
        (HERE / "logs" / f"{self.name}.msgpack.xz").write_bytes(lzma.compress(pack(log)))

    def _as_sent(self, request, payload, session):
        origin = 0, 0, 0
        if isinstance(request, Change) and request.METHOD not in entries.INTERNAL_METHODS:
            self._sequence += 1
            origin = session or self.session, self._sequence % SLOTS, self._sequence
        return request.METHOD, scenes.fields_of(request), payload, origin

    def _note(self, request, outcome):
        if outcome is None:
            return None
        entry, reply, digest = outcome
        self.entries.append(entry)
        self._replies.append(reply)
        if len(self.entries) % DIGEST_EVERY == 0:
            self._digests[len(self.entries)] = digest
        return None if isinstance(reply, int) else convert(reply_type(type(request)), reply)

    def _call(self, *call):
        self._leader.stdin.write(pack(call))
        self._leader.stdin.flush()
        return next(self._answers)

    def _stop(self):
        items = self.checkpoint()
        self._leader.communicate()
        return items


def at_one_version(log, release, version):
    log.lead(release, version)
    scenes.play_all(log)
    log.checkpoint()
    scenes.large_deletions(log)
    scenes.hostile(log, 1_200)
    scenes.cached_replies(log)


def all_releases(log):
    for release, version in VERSIONS.items():
        log.lead(release, log.version)  # the other members are not upgraded yet
        scenes.names(log)
        log.raise_version(version)
        if version == 3:
            for _ in range(3):
                log.do(entries.Migrate())
        scenes.play_all(log)
        scenes.hostile(log, 150)


def before_migration(log):
    """Enough names for several entries in each pass, with snapshots and hourly trash bins."""
    log.lead("0.2", 2)
    scenes.play_all(log)
    crowd = scenes.Crowd(log, 1_300)
    crowd.change()
    return crowd


def migration(log, release, steps):
    """``RaiseVersion`` is the first step. The second pass begins in the fourth."""
    crowd = before_migration(log)
    log.lead(release, VERSIONS[release])
    for step in range(1, steps):
        crowd.change()
        log.do(entries.Migrate())
        if step % 3 == 1:
            log.checkpoint()
    crowd.change()
    scenes.play_all(log)
    scenes.hostile(log, 200)
    scenes.cached_replies(log)


def snapshot_limit(log):
    log.lead("0.2", 2)
    scenes.too_many_snapshots(log)


def unchecked(log, version, is_migrating=False):
    """Entries that the leader of a release would have refused or rewritten."""
    if is_migrating:
        before_migration(log)
    log.lead("0.7", version)
    log.is_checked = False
    scenes.play_all(log)
    scenes.handles_of_aliases(log)


def unchecked_restore(log):
    """A request that only follows one that version 2 refuses."""
    log.lead("0.7", 2)
    log.is_checked = False
    log.do(RestoreEntries(1, 0))


def unchecked_silence(log):
    """The log ends while the session is silent, with fields that version 5 ignores."""
    log.lead("0.7", 5)
    log.is_checked = False
    scenes.lasting_silence(log)


def unknown_quota(log):
    """The kind of owner that version 7 gives to the default quota."""
    log.lead("0.7", 6)
    log.is_checked = False
    log.do(SetQuota(1, 3, 0, 1, 1))


HISTORIES = {
    **{
        f"version-{version}-by-{release}": partial(at_one_version, release=release, version=version)
        for release, version in [*VERSIONS.items(), *(("0.7", old) for old in range(6))]
    },
    "all-releases": all_releases,
    "snapshot-limit-by-0.2": snapshot_limit,
    **{
        f"migration-{stage}-by-{release}": partial(migration, release=release, steps=steps)
        for stage, steps in (("first-pass", 2), ("second-pass", 6), ("complete", 11))
        for release in ("0.3", "0.7")
    },
    **{f"unchecked-version-{old}": partial(unchecked, version=old) for old in range(6)},
    "unchecked-migration": partial(unchecked, version=6, is_migrating=True),
    "unchecked-restore": unchecked_restore,
    "unchecked-silence": unchecked_silence,
    "version-6-unknown-quota-by-0.7": unknown_quota,
}


def main(sources, *names):
    for name in names or HISTORIES:
        log = Log(name, Path(sources))
        HISTORIES[name](log)
        log.save()
        sys.stdout.write(f"{name}: {len(log.entries)} entries\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
