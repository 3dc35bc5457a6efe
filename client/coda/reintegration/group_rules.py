"""Decides how saves and file sets (`groups.py`) are reintegrated.

| group | remote state | outcome |
|---|---|---|
| save | unchanged | in an ordinary batch; as a group if that batch would not be atomic |
| save | the file was moved | the moved file gets the new contents |
| save | any other change | the rules for single changes preserve both versions |
| file set | unchanged | as a group |
| file set | any file changed | two sets: the local one gets a conflict name |
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import count, takewhile

import trio

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import Publish, RemoveXattr, Rename, SetAttributes, SetXattr
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.file_sets import FileSet
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import EntryKey, entry_freed_by, request_of
from ..disconnected.records import LoggedChange
from .attributes import changed_permissions
from .batch import Item, Unit
from .git_refs import GitReferences
from .group_sender import Found, GroupSender, Plan
from .groups import Group, entries_affected, group_at, is_simple, save_of
from .merge import ATTEMPTS_MAX, OUTDATED, PAUSE_MS, SPACE_TIMEOUT_S
from .namespace import RemoteNamespace
from .queries import Queries
from .remote import UNREACHABLE
from .remote_sets import RemoteSets
from .withdrawals import Withdrawals

log = logging.getLogger(__name__)


class GroupRules:
    """The rules, for one session."""

    def __init__(
        self,
        local: Local,
        numbers: InodeNumbers,
        queries: Queries,
        namespace: RemoteNamespace,
        sender: GroupSender,
        withdrawals: Withdrawals,
        git: GitReferences,
    ) -> None:
        self._git = git
        self._remote_sets = RemoteSets(local, numbers, queries)
        self._log, self._tree = local.log, local.tree
        self._numbers = numbers
        self._queries = queries
        self._namespace = namespace
        self._sender = sender
        self._withdrawals = withdrawals
        self._waits_for_space = SPACE_TIMEOUT_S
        self._send_singly: set[int] = set()
        """Changes of groups that fall back to the rules for single changes."""

    # --- ordinary batches

    def set_of(self, change: LoggedChange) -> FileSet | None:
        """The set of which a change is a part."""
        entries = entries_affected(self._tree, change)
        return next(filter(None, map(self._log.sets.of, entries)), None)

    def is_ordinary(self, number: int, change: LoggedChange) -> bool:
        """Whether a change may be in an ordinary batch, as far as sets are concerned."""
        if self._git.at_risk(change):
            return False
        return number in self._send_singly or self.set_of(change) is None

    def directories(self, run: Sequence[Item]) -> set[int]:
        """The directories in which other clients may have created companions."""
        return {directory for directory, _ in self._remote_sets.entries(one.change for one in run)}

    async def ordinary(self, units: list[Unit], now: Mapping[int, Attributes]) -> list[Unit]:
        """The longest prefix of a run that may be an ordinary batch."""
        await self._remote_sets.find(self._remote_sets.entries(one[0].change for one in units), now)
        plain = takewhile(lambda unit: self.is_ordinary(unit[0].number, unit[0].change), units)
        return await self._whole_saves(await self._before_risky_rename(list(plain)), now)

    async def _before_risky_rename(self, units: list[Unit]) -> list[Unit]:
        """The units before the first rename that replaces a file with one whose data, in the same
        batch, a quota may refuse. Such a rename is not a group if both files already exist on the
        servers."""
        written: set[int] = set()
        for at, (item, *_) in enumerate(units):
            request, change = item.request, item.change
            if isinstance(request, Publish) and not self._numbers.is_local_only(request.inode):
                written.add(request.inode)
            elif isinstance(request, Rename) and change.displaced and change.target in written:
                remote = self._numbers.to_remote(request.new_parent)
                if await self._queries.limited([remote]):
                    return units[:at]
        return units

    async def _whole_saves(self, units: list[Unit], now: Mapping[int, Attributes]) -> list[Unit]:
        """The longest prefix of a run in which no save can fail half-way. ``now``: the remote
        attributes of the files that the run replaces."""
        saves = [
            (at, item, save)
            for at, unit in enumerate(units)
            if (item := unit[0]).number not in self._send_singly
            and (save := save_of(self._log, self._tree, item.change, item.request))
        ]
        remote_directories = {
            self._numbers.to_remote(dentry[0]) for *_, save in saves for dentry in save.replaced
        }
        limited = await self._queries.limited(remote_directories)
        position = {item.number: at for at, unit in enumerate(units) for item in unit}
        end = len(units)
        for at, item, save in reversed(saves):
            is_limited = any(
                self._numbers.to_remote(dentry[0]) in limited for dentry in save.replaced
            )
            is_split = any(position.get(number, end) >= end for number in save.changes)
            if is_limited or (is_split and _frees_name(item)) or await self._is_affected(save, now):
                end = min(end, at)
        return units[:end]

    async def _is_affected(self, save: Group, now: Mapping[int, Attributes]) -> bool:
        """Whether another client has moved or removed a saved file, or changed its permissions."""
        for directory, name in save.replaced:
            old = save.before[directory, name]
            base, remote = self._log.base(old), now.get(old)
            if base and remote and changed_permissions(base.attributes, remote):
                return True
            is_same = base and remote and remote.change == base.attributes.change
            if not is_same and not await self._queries.lookup(
                self._numbers.to_remote(directory), name
            ):
                return True
        return False

    # --- the first change of the log

    async def send_first(self) -> bool:
        """Handle the group of the first change. Return False if the change must be sent singly."""
        number, change = next(self._log.all())
        self._namespace.now_ns = change.time_ns
        if git := self._git.at_risk(change):
            await self._git.protect(git)
            return True
        if number in self._send_singly:
            return False
        if entries := self._remote_sets.entries([change]):
            local_numbers = {
                self._numbers.to_remote(directory): directory for directory, _ in entries
            }
            await self._remote_sets.find(entries, await self._queries.attributes(local_numbers))
        files = self.set_of(change)
        if files is not None:
            return await self._attempt(lambda: self._set_group(files), files)
        request = request_of(change)
        return await self._attempt(lambda: save_of(self._log, self._tree, change, request), None)

    async def _attempt(self, find: Callable[[], Group | None], files: FileSet | None) -> bool:
        attempts = 0
        while (group := find()) is not None and group.changes:
            self._log.freeze(group.changes)
            try:
                if attempts < ATTEMPTS_MAX and await self._send(group, files):
                    return True
                self._send_singly.update(group.changes if files else _up_to_in_doubt(group))
                return False
            except TideError as error:
                if error.code in UNREACHABLE:
                    raise
                if error.code in OUTDATED:
                    attempts += 1
                    pause_s = PAUSE_MS / 1000 * 2 ** min(attempts, 8)
                elif error.code is Code.NO_SPACE and self._waits_for_space:
                    self._waits_for_space, pause_s = self._waits_for_space - 1, 1
                else:
                    found = await self._sender.look_up(list(group.after))
                    await self._withdrawals.refuse(group, found, error)
                    return True
            finally:
                if self._log.sending is None:
                    self._log.sent()
            await trio.sleep(pause_s)
        return bool(attempts)

    def _send(self, group: Group, files: FileSet | None) -> Awaitable[bool]:
        return self._send_save(group) if files is None else self._send_set(group, files)

    def _has_remote_directories(self, group: Group) -> bool:
        """Whether all directories of a group exist on the servers."""
        return not any(self._numbers.is_local_only(directory) for directory, _ in group.after)

    # --- saves

    async def _send_save(self, group: Group) -> bool:
        if not self._has_remote_directories(group):
            return False
        used = [dentry for dentry in group.after if group.before[dentry] or group.after[dentry]]
        found = await self._sender.look_up(used)
        changed = [
            one for one in used if not self._sender.is_unchanged(group.before[one], found[one])
        ]
        if changed:
            return changed == group.replaced[:1] and await self._follow(group, found, changed[0])
        plan = self._with_their_permissions(self._sender.plan(group, found))
        return self._sender.is_possible(plan) and await self._sender.send(plan, {})

    def _with_their_permissions(self, plan: Plan) -> Plan:
        """Give a new file the permissions that another client set on the file that it replaces. Its
        logged attribute changes would undo that, so they become part of the group."""
        group, permissions = plan.group, {}
        changes: dict[int, LoggedChange] = {}
        for dentry in group.replaced:
            new, base = group.after[dentry], self._log.base(group.before[dentry])
            known, now = self._tree.inode(new), plan.found[dentry]
            if known and base and now and (theirs := changed_permissions(base.attributes, now)):
                permissions[new] = {"mode": known.mode, "uid": known.uid, "gid": known.gid} | theirs
                own = {number: self._log.change(number) for number in self._log.trails.of(new).own}
                changes |= {
                    number: change
                    for number, change in own.items()
                    if isinstance(request_of(change), SetAttributes | SetXattr | RemoveXattr)
                }
        self._log.freeze(changes)
        group = group._replace(changes=group.changes | changes)
        return plan._replace(group=group, permissions=permissions)

    async def _follow(self, group: Group, found: Found, dentry: EntryKey) -> bool:
        """If another client has moved the saved file, treat the save as a write in place. A backup
        that the save has left, under the file's name with a suffix, becomes a new file."""
        old, new = group.before[dentry], group.after[dentry]
        backups = [one for one, inode in group.after.items() if inode == old]
        if found[dentry] is not None or any(not one[1].startswith(dentry[1]) for one in backups):
            return False
        if (known := self._tree.inode(old)) is not None and known.links > len(backups):
            return False  # its other names must retain their contents
        remote, base = self._numbers.to_remote(old), self._log.base(old)
        now = (await self._queries.attributes({remote: old})).get(old)
        if now is None or base is None or now.links < max(1, base.attributes.links):
            return False  # the name was removed
        plan = self._sender.plan(group, found)
        linked = plan.linked | ({old} if backups else set())
        if self._sender.is_unchanged(old, now):
            plan = Plan(group, found, {**plan.targets, new: now}, linked - {new})
            return self._sender.is_possible(plan) and await self._sender.send(plan, {})
        plan = plan._replace(linked=linked)
        if not self._sender.is_possible(plan):
            return False
        self._namespace.report(
            ConflictKind.UPDATE_UPDATE,
            dentry,
            "another client moved and changed it",
            logged=dentry[1],
        )
        return await self._sender.send(plan, {})

    # --- file sets

    def _set_group(self, files: FileSet) -> Group | None:
        group = group_at(self._log, self._tree, files.entries)
        assert group is not None, "it has no limit"
        inodes = {*group.before.values(), *group.after.values(), *group.created}
        known = [one for one in map(self._tree.inode, inodes) if one is not None]
        return group if all(one.kind is Kind.FILE for one in known) else None

    async def _send_set(self, group: Group, files: FileSet) -> bool:
        async with self._sender.copies(group) as copies:
            found = await self._sender.look_up(list(group.after))
            if await self._differs(group, files, found):
                return await self._fork(group, files, found)
            if not (is_simple(group, self._tree) and self._has_remote_directories(group)):
                return False
            plan = self._sender.plan(group, found)
            plan = plan._replace(targets={i: now for i, now in plan.targets.items() if i in copies})
            return self._sender.is_possible(plan) and await self._sender.send(plan, copies)

    async def _differs(self, group: Group, files: FileSet, found: Found) -> bool:
        """Whether a set has changed remotely. A companion that both sides have removed does not
        count, nor does a file to which both have written the same data."""
        for dentry, inode in group.before.items():
            is_removed = found[dentry] is None and inode not in group.after.values()
            if is_removed and dentry != files.main:
                continue
            now = found[dentry]
            if not self._sender.is_unchanged(inode, now) and not (
                group.after[dentry] == inode and await self._sender.is_stored(inode, now)
            ):
                return True
        return False

    async def check_open(self, files: FileSet, now_ns: int) -> None:
        """Fork an open set at once if it has changed remotely, because the program's next write
        would mix the two versions."""
        group = self._set_group(files)
        if group is None or not self._has_remote_directories(group):
            return
        self._namespace.now_ns = now_ns
        found = await self._sender.look_up(list(group.after))
        if await self._differs(group, files, found):
            await self._fork(group, files, found)

    async def _fork(self, group: Group, files: FileSet, found: Found) -> bool:
        """Fork a set. Return False if neither side has a companion, so that the main file is an
        ordinary file."""
        if not any(group.before[one] or group.after[one] or found[one] for one in files.companions):
            return False
        name = files.name
        if any(found[dentry] for dentry in files.entries):
            name = await self._free_name(files)
        await self._sender.verify(group)
        newest = self._set_group(files)  # programs may have changed it meanwhile
        if newest is not None:
            self._withdrawals.fork(files, newest, found, name)
        return newest is not None

    async def _free_name(self, files: FileSet) -> bytes:
        """A conflict name that is free with every suffix."""
        for attempt in count(1):
            name = self._namespace.conflict_name(
                *files.main, attempt, max(map(len, files.suffixes))
            )
            entries = files._replace(name=name).entries
            is_used = any(self._tree.find(*one) or self._log.trails.at(one) for one in entries)
            if not is_used and not any((await self._sender.look_up(entries)).values()):
                return name
        raise AssertionError("there is always a next name")


def _up_to_in_doubt(group: Group) -> list[int]:
    """The changes of a save that are sent singly: up to the last change in doubt. If the servers
    have applied that change, the following changes form a separate save."""
    in_doubt = [number for number, change in group.changes.items() if change.is_in_doubt]
    return [number for number in group.changes if not in_doubt or number <= in_doubt[-1]]


def _frees_name(item: Item) -> bool:
    """Whether a save begins by freeing the name of the old file. A save that begins with a
    temporary file may be split anywhere."""
    return entry_freed_by(item.request) is not None
