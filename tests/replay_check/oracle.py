"""Judges a run by the rules of "Buffered changes" in `docs/design/outages.md`. Does no I/O.

The oracle knows what each local call does on a local disk, and what the servers have shown after
each change. It knows nothing of the write-back log.
"""

import re
from itertools import pairwise

from tidefs.client.salvage.changes import Outcome

from .cases import FULL_CLUSTER, FULL_SALVAGE, LOST_REPLY
from .local_disk import (
    APPENDS,
    BYSTANDER,
    INITIAL,
    WHOLE,
    WITH_CHUNKS,
    Below,
    Data,
    Mode,
    Name,
    differences,
    holders,
    is_binary,
    play,
    readers,
)
from .world import GARBAGE

CONFLICT = re.compile(r" \(conflict, [^)]*\)")


def judge(case, run):
    """Raise an AssertionError for the first rule that a run breaks."""
    facts = _Facts(case, run)
    assert run.moments[0].tree == INITIAL
    for at, (before, after) in enumerate(pairwise(run.moments), 1):
        if after.is_local:
            _check_data(facts, before.tree, after)
            _check_binary(before.tree, after.tree)
        if after.is_local and at >= run.returned:
            _check_order(facts, before.tree, after)
    _check_versions(facts)
    _check_isolation(facts)
    _check_crash(facts)
    if not (case.locked or case.full):
        _check_merges(facts)
    if case.full == FULL_CLUSTER and not facts.contested:
        _check_saves(facts)
    _check_reports(facts)
    _check_lock_files(facts)
    assert run.seen == facts.final, f"the mounts disagree: {differences(run.seen, facts.final)}"
    assert not run.fsck, f"fsck: {run.fsck}"
    _check_readers(facts)


class _Facts:
    """What the rules need to know about a run."""

    def __init__(self, case, run):
        self.case, self.run, self.final = case, run, run.moments[-1].tree
        self.steps = play(INITIAL, (*case.local, *BYSTANDER), "L")
        self.wanted = self.steps[-1].after
        """The tree of a local disk."""
        known = {token for step in self.steps for token in holders(step.before)}
        self.replaced = known - holders(self.wanted).keys()
        """The tokens that a local call has replaced or removed."""
        self.restricted = {one.inode for one in run.reports if one.outcome is Outcome.RESTRICTED}
        self.theirs, self.removed = set(), set()
        """What the remote calls have affected, and the tokens that they have replaced."""
        for before, after in pairwise(run.moments):
            if not after.is_local:
                self.theirs |= _affected(before.tree, after.tree) | after.revised
                self.removed |= holders(before.tree).keys() - holders(after.tree).keys()
        self.merged = {step.inode: theirs for step in self.steps if (theirs := self._twin_of(step))}
        shared = {
            name for step in self.steps if step.inode in self.merged for name in step.subjects
        }
        self.contested = self._spread(lambda step: step.depends_on & (self.theirs - shared))
        self.exposed = self._spread(lambda step: step in self.contested or self._is_faulty(step))
        """The steps that rule 1 does not protect."""

    def _twin_of(self, step):
        """The directory that a remote call has created like this one, if both sides leave theirs
        as it is."""
        if step.verb != "mkdir" or sum(step.inode in one.subjects for one in self.steps) > 1:
            return None
        name = step.name
        seen = [one.tree for one in self.run.moments if name in one.tree]
        found = {(tree[name], tree[Mode(tree[name])], Data(tree[name]) in tree) for tree in seen}
        if len(found) != 1 or name not in self.final:
            return None
        ((inode, *kind),) = found
        is_twin = inode != step.inode and kind == [step.after[Mode(step.inode)], False]
        if not is_twin or sum(name in one.subjects for one in self.steps) > 1:
            return None
        below = (one for one in self.theirs if type(one) is Name and one.directory == inode)
        self.theirs |= {Name(step.inode, one.name) for one in below}
        return inode

    def _is_faulty(self, step):
        case, at = self.case, self.steps.index(step)
        is_refused = case.full == FULL_CLUSTER and step.verb in WITH_CHUNKS
        is_unsaved = case.full == FULL_SALVAGE and self.run.reports
        return at in case.locked or is_refused or is_unsaved

    def _spread(self, is_first):
        """Some steps, and those that depend on them."""
        found = [step for step in self.steps if is_first(step)]
        for cause in found:  # the list grows
            found += [
                one for one in self.steps if one not in found and cause.affects & one.depends_on
            ]
        return found

    def on_servers(self, key):
        """A key of ``wanted``, in a directory that may be merged."""
        return key._replace(**{key._fields[0]: self.merged.get(key[0], key[0])})

    def authors(self, before, after):
        """For each difference between two trees, the steps that can have made it, in order."""
        ours = {theirs: own for own, theirs in self.merged.items()}
        for key in differences(before, after):
            if type(key) is Name:
                name = Name(ours.get(key.directory, key.directory), CONFLICT.sub("", key.name))
                steps = [one for one in self.steps if name in one.subjects or name == one.name]
                if type(after.get(key)) is int:  # a conflict copy, of a write under any link
                    steps += [
                        one for one in self.steps if one.writes and one.inode == INITIAL.get(name)
                    ]
            elif type(key) is Mode:
                is_new = key not in before or key not in after
                steps = [] if is_new else [one for one in self.steps if key.inode in one.subjects]
            else:
                new = set(after.get(key, ())) - holders(before).keys()
                steps = [one for one in self.steps if new.intersection(one.tokens)]
                if not steps and key in before and key in after:
                    steps = [one for one in self.steps if key in one.changed]
            if steps:
                yield key, sorted(steps, key=self.steps.index)


def _affected(before, after):
    found, parents = set(), {}
    for tree in (before, after):
        for key, inode in tree.items():
            if type(key) is Name:
                parents.setdefault(inode, set()).add(key.directory)
    for key in differences(before, after):
        is_name = type(key) is Name
        found |= {key, before.get(key), after.get(key)} if is_name else {key.inode}
        changed = (before.get(key), after.get(key)) if is_name else (key.inode,)
        above = [directory for inode in changed for directory in parents.get(inode, ())]
        for directory in above:  # the list grows
            above += parents.get(directory, ())
        found.update(map(Below, above))
    return found - {None}


# --- rule 1: isolation


def _check_isolation(facts):
    """A call that nothing has touched has the result of a local disk, and nothing else changes."""
    for step in facts.steps:
        for key in () if step in facts.exposed else step.changed:
            wanted, found = facts.wanted.get(key), facts.final.get(facts.on_servers(key))
            wanted = facts.merged.get(wanted, wanted) if type(key) is Name else wanted
            assert found == wanted, f"an unrelated call suffers: {step.call}: {key} is {found}"
    subjects = {one for step in facts.steps for one in step.subjects}
    subjects |= {facts.on_servers(one) for one in subjects if type(one) is Name}
    theirs = set()  # so far: a later remote write to a conflict copy does not make it theirs
    for before, after in pairwise(facts.run.moments):
        if not after.is_local:
            theirs |= _affected(before.tree, after.tree) | after.revised
        for key in differences(before.tree, after.tree) & before.tree.keys():
            subject = key._replace(name=CONFLICT.sub("", key.name)) if type(key) is Name else key[0]
            is_theirs = subject in theirs and type(key) is not Name
            is_copy = type(key) is not Name and type(subject) is int and not is_theirs
            assert not after.is_local or subject in subjects or is_copy, f"no call has named {key}"


# --- rule 2: nothing is discarded


def _check_data(facts, before, moment):
    """One change by the local mount."""
    had, has = holders(before), holders(moment.tree)
    assert GARBAGE in had or GARBAGE not in has, "a file has data that nobody wrote"
    vanished = had.keys() - has.keys() - facts.replaced
    assert not vanished, f"a version vanishes: {vanished}"
    for token, files in has.items():
        assert len(files) <= max(1, len(had.get(token, ()))), f"{token} is repeated"


def _check_binary(before, after):
    """One change by the local mount. It puts only text behind the remote side's data, and only
    behind text ("Lost changes" in `docs/spec/outages.md`)."""
    for key in differences(before, after) & before.keys() & after.keys():
        if type(key) is Data and after[key][: len(before[key])] == before[key]:
            theirs = [token for token in before[key] if token.startswith("R")]
            merged = [*theirs, *after[key][len(before[key]) :]] if theirs else []
            assert not any(map(is_binary, merged)), f"binary appends are merged: {after[key]}"


def _check_order(facts, before, moment):
    """No change applies before the earlier data is durable."""
    durable = holders(moment.tree).keys() | moment.saved | facts.replaced | facts.removed
    for key, authors in facts.authors(before, moment.tree):
        # Successive chmods of one inode are one change, with the mode of the last.
        is_mode = type(key) is Mode
        # A change that the gate has limited can equal the result of a later call.
        is_exact = is_mode and key.inode not in facts.restricted
        results = _with_result(authors, key, before[key], moment.tree[key]) if is_exact else []
        applied = (results or authors)[0]
        earlier = facts.steps[: facts.steps.index(applied)]
        # The buffered writes to the chunks of one file are stored together, at the first of them.
        is_joined = applied.writes and any(one.inode == applied.inode == "g" for one in earlier)
        # If the gate has limited such a change, its result is that of none of its calls.
        merged = authors if is_mode and not results else [applied]
        is_spared = facts.case.full == FULL_SALVAGE and any(one.restricts for one in merged)
        for step in () if is_joined or is_spared else earlier:
            assert durable.issuperset(step.tokens), f"{applied.call} overtakes {step.call}"


def _with_result(steps, key, old, new):
    """The steps that leave the changed fields as in ``new``. Other fields may be remote."""
    changed = [at for at, value in enumerate(new) if value != old[at]]
    steps = [step for step in steps if key in step.after]
    return [step for step in steps if all(step.after[key][at] == new[at] for at in changed)]


def _check_versions(facts):
    stored = holders(facts.final).keys()
    for step in facts.steps:
        for token in set(step.tokens) - facts.replaced - facts.removed:
            is_kept = token in stored or token in facts.run.salvaged
            assert is_kept or facts.case.full == FULL_SALVAGE, f"{step.call} is discarded"
            is_twice = step.verb in APPENDS and token in stored and token in facts.run.salvaged
            is_in_doubt = facts.case.locked and facts.case.interruption == LOST_REPLY
            assert is_in_doubt or not is_twice, f"{step.call} is both applied and in salvage"


def _check_merges(facts):
    """Without a fault, appends of text merge, and a conflict keeps both versions on the servers."""
    stored, trees = holders(facts.final), [moment.tree for moment in facts.run.moments]
    for step in facts.steps:
        tokens = set(step.tokens) - facts.replaced - facts.removed
        own = [one for one in facts.steps if step.inode in one.subjects]
        if step.verb in APPENDS and all(one.verb in APPENDS for one in own):
            modes = {tree.get(Mode(step.inode)) for tree in trees}
            written = [token for tree in trees for token in tree.get(Data(step.inode), ())]
            is_alone = step.inode not in facts.theirs
            is_text = not any(map(is_binary, [*written, *(t for one in own for t in one.tokens)]))
            may_be_opened = step.above and facts.theirs & {step.inode, *step.above}
            if len(modes) == 1 and not may_be_opened and (is_text or is_alone):
                assert all(stored.get(one) == [step.inode] for one in tokens), "no merge of appends"
        if step.verb in WHOLE and own[0].verb in WHOLE and tokens:
            has_place = all(Mode(one) in facts.final for one in step.above & _inodes(INITIAL))
            assert tokens <= stored.keys() or not has_place, f"{step.call} has no conflict copy"


def _inodes(tree):
    return {key.inode for key in tree if type(key) is Mode}


def _check_saves(facts):
    """Lack of space leaves no name vacant that has a file before and after the local calls."""
    for key in INITIAL.keys() & facts.wanted.keys():
        assert type(key) is not Name or key in facts.final, f"no file is left under {key}"


def _check_readers(facts):
    """The local mount shows other users only what its own calls show them on a local disk."""
    allowed = set().union(*(readers(step.after) for step in facts.steps))
    for before, after in pairwise(facts.run.moments):
        allowed |= readers(before.tree)
        shown = readers(after.tree) - allowed if after.is_local else ()
        assert not shown, f"access widens: {sorted(shown)}"


# --- rule 3: a process that loses a lock has crashed


def _check_crash(facts):
    """After the loss of its lock, no change of a process applies, so those that have applied are a
    prefix. Other programs may rely on its restrictions of access, and on its new directories."""
    crashed = [facts.steps[at] for at in facts.case.locked]
    used = {one for step in facts.steps if step not in crashed for one in step.above}
    void = [
        one for one in crashed if not (one.restricts or (one.verb == "mkdir" and one.inode in used))
    ]
    for before, after in pairwise(facts.run.moments[facts.run.returned - 1 :]):
        for key, steps in facts.authors(before.tree, after.tree) if after.is_local else ():
            assert any(one not in void for one in steps), f"a crashed process changes {key}"


# --- the record


def _check_reports(facts):
    reports, exposed = facts.run.reports, facts.exposed
    causes = {one for step in exposed for one in step.subjects}
    for report in reports:
        is_merge = report.outcome is Outcome.MERGED and report.inode in facts.merged.values()
        is_new = type(report.inode) is int and exposed  # a copy, or a directory of the remote side
        assert is_merge or is_new or report.inode in causes, f"a report has no cause: {report}"
    listed = {report.name for report in reports if report.outcome is Outcome.COPIED}
    for key in facts.final:
        is_copy = type(key) is Name and CONFLICT.search(key.name)
        assert not is_copy or key in listed, f"a conflict copy is not listed: {key}"
    for key in {key for step in exposed for key in step.changed if type(key) is Name}:
        is_missing = facts.final.get(facts.on_servers(key)) != facts.wanted.get(key)
        assert reports or not is_missing or key in facts.theirs, f"the loss of {key} is not listed"


def _check_lock_files(facts):
    """A name that both sides have created exclusively is listed, even if one has removed it. A
    directory is listed at most once, and only if the remote side has taken a name from it, or has
    used one of the local names."""
    case, run, freed, used = facts.case, facts.run, set(), set()
    for before, after in pairwise(run.moments):
        if not after.is_local:
            names = {key for key in differences(before.tree, after.tree) if type(key) is Name}
            used |= names
            freed |= {key.directory for key in names if key in before.tree}
    new = {key for step in facts.steps for key in step.changed if key not in step.before}
    causes = freed | {key.directory for key in used & new}
    assert len(set(run.contested)) == len(run.contested), "a directory is listed twice"
    assert causes.issuperset(run.contested), f"no lock is in doubt in {run.contested}"
    if not (case.interruption or run.reports):  # an interruption can let the owners take turns
        for name in used & {step.name for step in facts.steps if step.verb == "mkdir"}:
            assert name.directory in run.contested, f"{name} has two owners, and is not listed"
