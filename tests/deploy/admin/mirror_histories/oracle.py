"""Judges a history by what users have synced, what commands have said, and what surveys show. It
uses nothing of `deploy/admin/mirror/`.

A *family* is a volume with all its copies.
"""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import Create
from tidefs.tests.deploy.admin.mirror_histories.surveys import MARK, Reader, Survey, is_state_volume

ONE_WRITABLE = "rule 1"
NO_MORE_ACCESS = "rule 2"
HEALTH_IS_TRUE = "rule 3"
CURRENT_ROUND = "rule 3, the files"
NO_SILENT_LOSS = "no silent loss"
USERS_STOP_NO_MIRROR = "no user stops a mirror"

_OUTCOME = re.compile(r"^volume (\S+) (?:would have|has) the files of ([^\s,]+)(.*)$", re.MULTILINE)
_STATED_LOSS = "without the source's later changes"
_RETIRED = re.compile(r"^these volumes of \S+ are retired: (.*)$", re.MULTILINE)


class BrokenRuleError(AssertionError):
    def __init__(self, rule, text):
        super().__init__(f"{rule}: {text}")
        self.rule = rule


def require(condition, rule, text):
    if not condition:
        raise BrokenRuleError(rule, text)


@dataclass
class Mirror:
    """What the administrator has asked of the rounds from one cluster to another."""

    selected: set[str] | None = field(default_factory=set)
    """None: all volumes."""
    excluded: set[str] = field(default_factory=set)

    def wants(self, name):
        return name not in self.excluded and (self.selected is None or name in self.selected)

    def after(self, names, excluded):
        selected = {*self.selected, *names} if names and self.selected is not None else None
        return Mirror(selected, {*self.excluded, *excluded} - {*names})


@dataclass
class Standby:
    """What a cluster owes since it was last promoted."""

    source: object = None
    """That of the last contact."""
    volumes: dict[str, tuple] = field(default_factory=dict)
    """By name: the key and the path of each volume that a promotion must serve."""
    active: set[tuple] = field(default_factory=set)
    """The keys of the source's volumes that were active at that contact."""
    trees: dict[str, list] = field(default_factory=lambda: defaultdict(list))
    """By name: the trees that a round may have copied since the last one that surely has."""


class Oracle:
    def __init__(self, clusters):
        self.surveys = {one: Survey(one) for one in clusters}
        self.standbys = {one: Standby() for one in clusters}
        self.mirrors = defaultdict(Mirror)
        self.checked = Counter()
        """How often each conditional assertion has applied."""
        self._synced = set()
        """The contents that no user has replaced, and no administrator has deleted."""
        self._writable_max = defaultdict(lambda: 1)
        self._demoted = set()
        self._public_in_volume = set()
        self._public = set()
        self._in_directory = defaultdict(set)
        self._permitted = {}
        self._readers = defaultdict(Reader)

    def copies(self, cluster=None):
        """A cluster that is down counts as it was."""
        surveys = [self.surveys[cluster]] if cluster else self.surveys.values()
        return [one for survey in surveys for one in survey.copies.values()]

    def writable(self, cluster=None):
        return [one for one in self.copies(cluster) if one.is_active and one.family]

    async def check(self, *, may_fork=False):
        """The rules that hold after every step. ``may_fork``: it may make a second active copy."""
        running = [one for one in self.surveys if one.is_up]
        changed = [one for one in running if await self.surveys[one].refresh()]
        self._check_writable_copies(may_fork=may_fork)
        for cluster in changed:
            await self._check_refusals(cluster)
            await self.check_access(cluster, cluster.limited, with_history=True)
        held = set().union(*(one.contents for one in self.copies()))
        require(self._synced <= held, NO_SILENT_LOSS, f"no copy has {sorted(self._synced - held)}")

    # --- what users and administrators do

    def note_change(self, copy, *, written=(), deleted=()):
        """A user has changed an original. That is what grants access."""
        self._synced = (self._synced | {*written}) - {*deleted}
        live = copy.live
        for directory in live.directories:
            if mark := live.files.get(f"{directory}/{MARK}"):
                self._in_directory[mark] |= live.below(directory)
        public = {
            content
            for path, content in live.files.items()
            if live.modes[path] & 4 and live.is_searchable(path)
        }
        self._public_in_volume |= public
        root, path = self.surveys[copy.cluster].copies["root"], copy.listed.path
        if path in ("", "/") or root.live.is_searchable(path):
            self._public |= public

    def note_override(self, copies):
        """An option has accepted that these copies may lack the directories above them."""
        families = {one.family for one in copies}
        self._public |= {one for one in self._public_in_volume if _volume_of(one) in families}

    def note_deletion(self, contents):
        """An administrator has deleted a volume or a snapshot."""
        self._synced -= contents

    def note_access(self, access, mark=None):
        """``mark``: that of the directory to which the access is limited."""
        by_user = self._public_in_volume if access.volume else self._public
        self._permitted[access.name] = self._in_directory[mark] if mark else by_user

    def is_whole(self, copy, directory):
        """Whether a directory has only its own files, which it need not in an unfinished round."""
        mark = copy.live.files.get(f"{directory}/{MARK}")
        return bool(mark) and copy.live.below(directory) <= self._in_directory[mark]

    # --- rule 1

    def _check_writable_copies(self, *, may_fork):
        for family in sorted({one.family for one in self.copies()} - {None}):
            copies = [one for one in self.copies() if one.family == family]
            writable = [one for one in copies if one.is_active]
            most = len(copies) if may_fork else self._writable_max[family]
            require(len(writable) <= most, ONE_WRITABLE, f"{writable} accept writes")
            # A frozen volume, or its successor, becomes active without a further command.
            moving = any(one.is_moving for one in copies)
            self._writable_max[family] = max(1, min(most, len(writable) + moving))

    async def _check_refusals(self, cluster):
        """The inodes of a retained or reopened copy are those that old programs still have."""
        owner = cluster.owner
        for copy in self.copies(cluster):
            if copy.is_active or copy.is_moving:
                continue
            creation = Create(copy.listed.inode, b"probe", Kind.FILE, 0o600, 0, 0, 0, False, False)
            await _check_refused(owner.call(creation), copy)
            if copy.family:
                await _check_refused(owner.write(copy.live.inodes[f"/{MARK}"], b"probe"), copy)
                self.checked[f"a refused write ({copy.listed.state}, {copy.listed.role})"] += 1

    def check_rivals(self, first, second):
        """A mirror command has reached both clusters."""
        families = [{one.family for one in self.writable(side)} for side in (first, second)]
        if both := families[0] & families[1]:
            self.checked["two active copies"] += 1
            for side in (first, second):
                text = f"{side} does not report the active copies of {sorted(both)}"
                require("TWO_ACTIVE_COPIES" in self.surveys[side].alerts, ONE_WRITABLE, text)

    def check_demotion(self, source, result):
        """Returns the copies that the command has retired."""
        names = [name for line in _RETIRED.findall(result.output) for name in line.split(", ")]
        copies = [self.surveys[source].copies[name] for name in names if not is_state_volume(name)]
        require(not any(one.is_active for one in copies), ONE_WRITABLE, f"{copies} are not retired")
        self._demoted |= {one.key for one in copies}
        return copies

    def check_switch(self, retired, target):
        """A successful demotion has been followed by a promotion."""
        for old in retired:
            new = self.surveys[target].copies.get(old.name)
            require(new and new.is_active, ONE_WRITABLE, f"the switch has not activated {old.name}")
            require(new.live == old.live, NO_SILENT_LOSS, f"{new.live} differs from {old.live}")
            self.checked["a switch without loss"] += 1

    # --- rule 2

    async def check_access(self, cluster, machines, *, with_history):
        volumes = {one.name: one.listed.inode for one in self.copies(cluster)}
        for machine in machines:
            access = machine.access
            tops = {"its root": access.root} if access.root else volumes
            reader = self._readers[access.name]
            found = await reader.new_contents(machine, tops, with_history=with_history)
            for content, path in found.items():
                text = f"{access.name} of {cluster} reads {content} at {path}"
                require(content in self._permitted[access.name], NO_MORE_ACCESS, text)
                self.checked[f"a read by a {access.name.partition('-')[0]} access"] += 1

    # --- rule 3

    def note_offer(self, source, target):
        """A round may copy the trees that the source has now."""
        for copy in self.copies(source):
            self.standbys[target].trees[copy.name].append((source, copy.live))

    def note_round(self, source, target, names, offers_before):
        """A round has succeeded. ``offers_before``: ``count_offers`` at its start."""
        for copy in self._wanted(source, target):
            if not names or copy.name in names:
                trees = self.standbys[target].trees[copy.name]
                del trees[: offers_before.get(copy.name, 0)]
                standby = self.surveys[target].copies.get(copy.name)
                is_equal = standby and (source, standby.live) in trees
                require(is_equal, CURRENT_ROUND, f"the round has not copied {copy}")

    def count_offers(self, target):
        return {name: len(trees) for name, trees in self.standbys[target].trees.items()}

    def note_contact(self, source, target, *, is_certain):
        """A command that was killed may or may not have told the target about the source."""
        standby = self.standbys[target]
        volumes = {one.name: (one.key, one.listed.path) for one in self._wanted(source, target)}
        if is_certain:
            standby.source, standby.volumes = source, volumes
            standby.active = {one.key for one in self.copies(source) if one.is_active}
        elif standby.source is source:
            standby.volumes = dict(standby.volumes.items() & volumes.items())

    def _wanted(self, source, target):
        return [
            one
            for one in self.copies(source)
            if self.mirrors[source, target].wants(one.name)
            and one.listed.state in ("active", "leaving")
            and (one.listed.role == "active" or (one.key in self._demoted and not one.is_standby))
            and not one.name.endswith(".incoming")
        ]

    def is_healthy_standby(self, cluster):
        has_findings = any(one.startswith("MIRROR") for one in self.surveys[cluster].alerts)
        standby = self.standbys[cluster]
        copies = [one for one in self.copies(cluster) if one.is_standby]
        is_standby = any(one.name in standby.volumes for one in copies)
        return is_standby and not has_findings and not self._is_demoted_since_contact(standby)

    def _is_demoted_since_contact(self, standby):
        """The health cannot know that, but a promotion that reaches the source refuses to drop the
        last changes."""
        retired = {one.key for one in self.copies(standby.source) if one.listed.role == "retired"}
        return standby.source.is_up and bool(retired & standby.active)

    def moved_since_contact(self, target):
        """Only a promotion that reaches the source can learn of these moves."""
        standby = self.standbys[target]
        if standby.source is None or not standby.source.is_up:
            return set()
        survey = self.surveys[standby.source]
        left = {one.key for one in survey.copies.values() if ".moved-" in one.name}
        served = {one.key for one in survey.copies.values()} - left
        return {
            name
            for name, (key, _) in standby.volumes.items()
            if key in left or (key not in served and name in survey.referrals)
        }

    def check_rehearsal(self, target, result):
        """The target is a healthy standby."""
        moved, named = self.moved_since_contact(target), rounds_in(result)
        is_back = moved & self.surveys[self.standbys[target].source].copies.keys()
        require(
            result.code == Exit.OK or is_back, HEALTH_IS_TRUE, f"{target} is healthy, but fails"
        )
        missing = self.standbys[target].volumes.keys() - moved - named.keys()
        require(not missing, HEALTH_IS_TRUE, f"{target} is healthy, but lacks {sorted(missing)}")
        self.checked["a rehearsal of a healthy standby"] += 1

    def check_healthy_promotion(self, target, rehearsal, result):
        text = f"the exit code of the promotion of {target} differs from that of its dry run"
        require((result.code == Exit.OK) == (rehearsal.code == Exit.OK), HEALTH_IS_TRUE, text)
        standby, named = self.standbys[target], rounds_in(rehearsal)
        for name in sorted(standby.volumes.keys() - self.moved_since_contact(target)):
            copy, (_, path) = self.surveys[target].copies[name], standby.volumes[name]
            is_served = copy.is_active and copy.listed.path == path
            require(is_served, HEALTH_IS_TRUE, f"{copy} is not writable at {path}: {copy.listed}")
            text = f"{copy} lacks the files of {named[name]}"
            require(copy.live == copy.snapshots.get(("", named[name])), CURRENT_ROUND, text)
        self.checked["a promotion of a healthy standby"] += 1

    def check_restored(self, copy, files, output):
        """A promotion has made a volume active that a fail-back had retired, and no round has
        changed."""
        is_named = f"volume {copy.name}, which was not mirrored" in output
        require(is_named and copy.key not in self._demoted, ONE_WRITABLE, f"{copy} is active again")
        require(copy.live == files, CURRENT_ROUND, f"{copy} has other files than before")

    def check_promoted(self, copy, output, *, is_forced):
        """A promotion has made a copy active. ``output``: of all its attempts."""
        trees = self.standbys[copy.cluster].trees.pop(copy.name, [])
        if is_forced:
            return
        sources = [source for source, tree in trees if tree == copy.live]
        require(sources, CURRENT_ROUND, f"{copy} has {copy.live}, which no current round has had")
        others = [one for one in self.writable() if one.family == copy.family and one is not copy]
        if others:
            require("warning" in output, ONE_WRITABLE, f"no warning, but {others} accept writes")
            self.checked["a warning of two active copies"] += 1
        original = self.surveys[sources[-1]].copies.get(copy.name)
        if original is None or original.family != copy.family:
            return
        if lost := (original.live.contents & self._synced) - copy.live.contents:
            stated = {name: rest for name, _, rest in _OUTCOME.findall(output)}
            is_stated = _STATED_LOSS in stated.get(copy.name, "")
            require(is_stated, NO_SILENT_LOSS, f"{copy} lacks {sorted(lost)}, without a word")
            self.checked["a stated loss"] += 1


def rounds_in(result):
    """By volume: the snapshot that a promotion names."""
    return {name: snapshot for name, snapshot, _ in _OUTCOME.findall(result.output)}


def _volume_of(content):
    """A content begins with the mark of the volume in which it was written."""
    return content.partition(".")[0]


async def _check_refused(change, copy):
    try:
        await change
    except TideError as error:
        if error.code not in (Code.READ_ONLY, Code.STALE_HANDLE):
            raise
    else:
        raise BrokenRuleError(ONE_WRITABLE, f"{copy} accepts a write: {copy.listed}")
