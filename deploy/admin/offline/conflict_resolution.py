"""Resolves one conflict: keeps the local version, the remote one, both, or a merge."""

import os
import shlex
import shutil
import stat
import subprocess
import tempfile
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from msgspec.structs import replace

from ....client.coda.disconnected.conflicts import Action
from ....client.coda.disconnected.conflicts import Kind as Why
from ....client.coda.disconnected.control_directories import is_wrapper
from ....client.coda.disconnected.file_sets import SUFFIXES
from ....client.merge.permissions import Permissions
from ....fs import acl, local_paths
from ....fs.attributes import Kind
from ....fs.covered_directory import reachable
from ....fs.errors import Code, TideError
from ....fs.messages.mount import (
    Companion,
    ConflictEntry,
    ConflictState,
    Located,
    NameChange,
    RefusedChange,
    SettleConflict,
)
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ..leader.paths import shown
from .conflict_files import ConflictFiles
from .sole_commits import UncheckedError, losses

LOCAL = "local"
REMOTE = "remote"
BOTH = "both"
CHOICES = f"{LOCAL}|{REMOTE}|{BOTH}"


class Resolution:
    """The resolution of one conflict. ``force``: accept versions that have changed since the
    conflict."""

    def __init__(self, files: ConflictFiles, entry: ConflictEntry, *, force: bool = False) -> None:
        self._files = files
        self._entry = entry
        self._force = force
        self._preserved = Path(reachable(entry.file)) if entry.file else None

    @cached_property
    def _state(self) -> ConflictState:
        return self._files.inspect(self._entry.number)

    @property
    def _name(self) -> Path:
        return self._files.path(self._state.name)

    @property
    def _inspected(self) -> list[Located]:
        """All names on which the first change relies, including those of absent journals."""
        state = self._state
        mains = [name for name in (state.name, state.copy) if name is not None]
        companions = [
            name for companion in state.companions for name in (companion.theirs, companion.ours)
        ]
        if not companions and not state.is_unversioned:
            companions = [
                Located(main.path + suffix, main.directory, main.name + suffix)
                for main in mains
                for suffix in SUFFIXES
            ]
        return [name for name in (*mains, *companions) if name.directory]

    def resolve(self, choice: str, program: str | None) -> str:
        """Apply ``local``, ``remote``, ``both`` or a merge command, and mark the conflict as
        resolved. Returns a message that describes the result."""
        choices = {LOCAL: self._keep_ours, REMOTE: self._keep_theirs, BOTH: self._keep_both}
        try:
            done = choices[choice]() if program is None else self._merge(program)
            if self._preserved is not None and choice != BOTH:
                done += self._drop_preserved(self._preserved, is_sent=choice != REMOTE)
            self._files.call(SettleConflict(self._entry.number))
        except OSError as error:
            name = f"{error.filename}: " if error.filename else ""
            raise self._unresolved(f"{name}{error.strerror or error}. Remove the cause") from None
        except TideError as error:
            raise self._unresolved(_explained(error)) from None
        return shown(done)

    def _unresolved(self, remedy: str, then: str = "") -> Failure:
        ending = f"resolve the conflict with: {then}" if then else "try again"
        text = f"conflict {self._entry.number} stays: {remedy}, and {ending}"
        return Failure(Exit.FAILURE, shown(text))

    def _check_unchanged(self) -> None:
        state = self._state
        if not state.changes or self._force:
            return
        command = "diff" if self._has_two_files() else "show"
        command_line = f"tidefs conflicts {command} {self._files.mount_point} {self._entry.number}"
        raise self._unresolved(
            f"{'; '.join(state.changes)}. Check the current versions ({command_line})",
            f"{BOTH} (retains both versions), or add --force to this command",
        )

    def _check_found(self, name: Located) -> None:
        if not name.path:
            raise self._unresolved(
                f"the directory of {self._entry.path} has been removed, or has left this mount."
                " Move the files by hand",
                BOTH,
            )
        if not name.directory:
            parent = self._files.path(name).parent
            raise self._unresolved(f"{parent} does not exist. Resolve its conflict, or create it")

    def _check_idle(self, copy: Located) -> None:
        """Fail if a file set is locked: its program would continue with a mix of local and remote
        files."""
        for main in (self._state.name, copy) if self._state.companions else ():
            if self._files.is_locked(main):
                raise self._unresolved(f"{self._files.path(main)} is locked. Close its program")

    def _drop_preserved(self, preserved: Path, *, is_sent: bool) -> str:
        if self._entry.kind != Why.REFUSED:
            return f"; {self._entry.file} stays in the cache directory until you delete it"
        preserved.unlink(missing_ok=True)
        return "" if is_sent else f"; the data that was preserved in {self._entry.file} is deleted"

    # --- both

    def _keep_both(self) -> str:
        entry = self._entry
        point = self._files.mount_point
        done = f"{point}{entry.path} stays"
        if self._preserved is not None:
            return f"{done} as it is; this machine's version stays in {self._entry.file}"
        has_two = entry.ours not in ("", entry.path)
        return f"{done}, and so does {point}{entry.ours}" if has_two else done

    # --- remote

    def _keep_theirs(self) -> str:
        copy = self._state.copy if self._entry.ours else None
        if copy is None:
            return "the remote change is kept"
        state = self._state
        if state.has_our_version:
            raise self._unresolved(
                f"this machine's version has replaced {self._name}. Keep it", LOCAL
            )
        if not copy.inode and not state.is_copy_removed:
            raise self._lost_copy()
        changes = [
            NameChange(companion.ours) for companion in state.companions if companion.ours.inode
        ]
        if copy.inode or changes:
            self._check_unchanged()
        self._check_idle(copy)
        if copy.kind == Kind.FILE:
            self._check_commits([copy], self._name, REMOTE)
        if copy == state.name:
            self._files.change_names([*changes, *self._removal(copy, BOTH)], self._inspected)
            return f"{self._name} is removed"
        if state.has_shared_work and copy.inode and not self._force:
            raise self._unresolved(
                f"{self._files.path(copy)} has data that this machine only moved there, and"
                f" {REMOTE} would delete it. Move that data back",
                f"{BOTH}, or {REMOTE} --force",
            )
        if copy.kind == Kind.DIRECTORY:
            self._remove_tree(copy)
        else:
            self._files.change_names([*changes, *self._removal(copy, BOTH)], self._inspected)
        if state.wrapper is not None:
            self._remove_wrapper(state.wrapper)
        return f"{self._name} keeps the remote version"

    def _remove_wrapper(self, wrapper: Located) -> None:
        """Remove the directory that had the copy of a repository, unless a user has filled it."""
        if not self._files.children(wrapper):
            self._files.change_names([NameChange(wrapper)])

    def _remove_tree(self, top: Located) -> None:
        """The check follows the listing, so it covers the versions that guard the removals."""
        tree = self._files.list_tree(top)
        inspected = self._inspected
        del self._state
        self._check_unchanged()
        self._check_commits(tree, self._name, REMOTE)
        self._files.remove_tree(tree, inspected)

    def _check_commits(self, tree: list[Located], kept: Path, then: str) -> None:
        """Fail, even with ``force``, if a result of ``list_tree`` has the only copy of a commit."""
        paths = [self._files.path(entry) for entry in tree]
        try:
            found = losses(paths[0], paths, kept)
        except UncheckedError as error:
            raise self._unresolved(
                f"{paths[0]} may have the only copy of a commit, and cannot be checked: {error}."
                " Remove the cause, or move that directory away",
                f"{then}, or after a move {BOTH}",
            ) from None
        if not found:
            return
        steps = [
            command
            for loss in found
            for command in loss.commands or [f"mv {shlex.quote(str(loss.repository))} ELSEWHERE"]
        ]
        if not all(loss.commands for loss in found):
            then = f"{then.removesuffix(' --force')} --force, or {BOTH} if nothing is left"
        failure = self._unresolved(
            "this would delete the only copy of commits or their files, in"
            f" {', '.join(str(loss.repository) for loss in found)}. Save them with the commands"
            " below",
            then,
        )
        raise Failure(Exit.FAILURE, "\n  ".join([failure.message, *map(shown, steps)]))

    def _lost_copy(self) -> Failure:
        return self._unresolved(
            f"this machine's version is not at {self._entry.ours} any more. If it has another"
            " name, move or remove it by hand",
            BOTH,
        )

    def _removal(self, name: Located, then: str) -> list[NameChange]:
        """Return the change that removes an entry. A directory must be empty, because other clients
        may have started to use it."""
        path = self._files.path(name)
        if name.kind == Kind.DIRECTORY and any(path.iterdir()):
            raise self._unresolved(
                f"{path} is not empty. If it is not needed, remove it with rm -r", then
            )
        return [NameChange(name)] if name.inode else []

    # --- local

    def _keep_ours(self) -> str:
        entry = self._entry
        if entry.ours == entry.path:
            return f"{self._files.mount_point}{entry.path} is this machine's version"
        state = self._state
        if state.has_own_work and not self._force:
            raise self._unresolved(
                f"{LOCAL} would delete {self._name}, which was written on this machine and then"
                " moved there by others. Check whether you need it",
                f"{BOTH}, or {LOCAL} --force",
            )
        if state.copy is not None:
            self._take_name(state.copy)
        elif state.refused is not None:
            return self._redo(state.refused)
        elif self._preserved is not None and state.is_unversioned and entry.path != "/":
            self._write(None)
        elif entry.kind == Why.REMOVE_UPDATE:
            return self._remove()
        elif self._preserved is not None:
            raise self._unresolved(
                f"{entry.file} cannot be sent on its own. Copy it by hand, together with the"
                " files that belong to it",
                REMOTE,
            )
        else:
            raise self._unresolved(f"{entry.detail}. Make the change again by hand", REMOTE)
        return f"{self._name} is this machine's version"

    def _take_name(self, copy: Located) -> None:
        """Move the local version to the conflicting name. Remote companion files are removed first
        and local ones are moved last, so that no file is ever paired with a companion of the other
        version."""
        state = self._state
        files = self._files
        name = state.name
        moved = [companion for companion in state.companions if companion.ours.inode]
        if state.has_our_version:  # moved manually, or by an interrupted resolution
            self._take_companion_names(copy, moved)
            return
        if not copy.inode:
            raise self._lost_copy()
        self._check_found(name)
        self._check_unchanged()
        self._check_idle(copy)
        if name.kind == Kind.FILE:
            self._check_commits([name], files.path(copy), LOCAL)
        is_elsewhere = copy.directory != name.directory
        before = self._their_companions()
        after = [NameChange(companion.ours, _vacated(companion.theirs)) for companion in moved]
        if state.wrapper is not None and name.kind == Kind.DIRECTORY:
            self._replace_repository(copy, state.wrapper)
        elif name.inode == copy.inode:  # rename(2) would leave both names
            files.change_names([*before, NameChange(copy), *after], self._inspected)
        elif name.kind == copy.kind == Kind.FILE and self._keeps_inode(copy):
            files.change_names(before, self._inspected)
            if name.links > 1 or is_elsewhere:
                self._restrict(self._name, copy)
            files.replace_content(name, files.path(copy), state.cache)
            files.change_names([NameChange(copy), *after])
        else:
            for ours in (copy, *(companion.ours for companion in moved)):
                if is_elsewhere and ours.kind != Kind.SYMLINK:
                    self._restrict(files.path(ours), ours)
            if Kind.DIRECTORY in (name.kind, copy.kind):
                before = before + self._removal(name, f"{LOCAL} --force")
                name = _vacated(name)
            files.change_names([*before, NameChange(copy, name), *after], self._inspected)

    def _take_companion_names(self, copy: Located, moved: list[Companion]) -> None:
        """Complete a resolution whose main file has the conflicting name already."""
        if moved:
            self._check_unchanged()
            self._check_idle(copy)
        if not self._force and any(companion.theirs.inode for companion in moved):
            raise self._unresolved(
                f"{self._name} is this machine's version already, and has other companions."
                " Check them",
                f"{LOCAL} --force, or {BOTH}",
            )
        self._files.change_names(
            [NameChange(companion.ours, companion.theirs) for companion in moved],
            self._inspected,
        )

    def _replace_repository(self, copy: Located, wrapper: Located) -> None:
        """Swap the two versions before anything is deleted. The conflict copies inside the remote
        version, which can be those of other machines, move to the local one."""
        name = self._state.name
        if self._state.has_later_work and not self._force:
            raise self._unresolved(
                f"{LOCAL} would delete what was added to {self._name} since the conflict. Check"
                " whether you need it",
                f"{REMOTE}, {BOTH}, or {LOCAL} --force",
            )
        wrappers = [child for child in self._files.children(name) if is_wrapper(child.name)]
        retained = tuple(child.path + b"/" for child in wrappers)
        again = f"{LOCAL} --force"
        tree = self._files.list_tree(name)
        doomed = [entry for entry in tree if not entry.path.startswith(retained)]
        self._check_commits(doomed, self._files.path(copy), again)
        parent = name.path.removesuffix(name.name)
        aside = replace(name, path=parent + wrapper.name, name=wrapper.name)
        changes = [NameChange(name, _vacated(aside)), NameChange(copy, _vacated(name))]
        changes += [
            NameChange(child, Located(copy.path + b"/" + child.name, copy.inode, child.name))
            for child in wrappers
        ]
        self._files.change_names(changes, self._inspected)
        if wrapper.directory == name.inode:
            wrapper = replace(wrapper, directory=copy.inode)
        self._remove_wrapper(wrapper)
        tree = self._files.list_tree(aside)
        self._check_commits(tree, self._files.path(name), again)  # those made since the first check
        self._files.remove_tree(tree, ())

    def _keeps_inode(self, copy: Located) -> bool:
        """Whether ``local`` must replace the contents of the remote file and preserve its inode."""
        if self._entry.kind == Why.NAME_NAME:  # the two files are unrelated
            return False
        if self._state.name.links > 1 or self._entry.kind == Why.REFUSED:
            return True
        if self._entry.kind != Why.UPDATE_UPDATE:
            return False
        # A machine that is limited to one user cannot give a conflict copy the file's owner.
        theirs = self._name.stat()
        ours = self._files.path(copy).stat()
        shared = stat.S_IWOTH | (stat.S_IWGRP if theirs.st_gid == ours.st_gid else 0)
        is_shared = theirs.st_mode == ours.st_mode and bool(theirs.st_mode & shared)
        return is_shared and theirs.st_uid != ours.st_uid

    def _their_companions(self) -> list[NameChange]:
        return [
            NameChange(companion.theirs)
            for companion in self._state.companions
            if companion.theirs.inode
        ]

    def _remove(self) -> str:
        name = self._state.name
        if not name.inode:
            raise self._unresolved(
                f"{self._entry.path} does not exist. If it has another name, remove that", BOTH
            )
        self._check_unchanged()
        self._check_idle(name)
        if name.kind == Kind.FILE:
            self._check_commits([name], self._name, LOCAL)
        self._files.change_names(
            self._removal(name, BOTH) + self._their_companions(), self._inspected
        )
        return f"{self._name} is removed"

    # --- refused changes

    def _redo(self, change: RefusedChange) -> str:
        name = self._state.name
        files = self._files
        if change.action == Action.REMOVE:
            return self._remove()
        if change.action == Action.WRITE:
            self._write(change)
            return f"{self._name} is this machine's version"
        self._check_found(name)
        if change.action == Action.MOVE:
            self._check_found(change.to)
            if not name.inode:
                raise self._unresolved(f"{self._name} does not exist. Move it by hand", BOTH)
            if name.inode != change.to.inode:
                self._check_unchanged()
                files.change_names([NameChange(name, change.to)])
            return f"{self._name} is moved to {files.path(change.to)}"
        if change.action == Action.MKDIR and name.kind == Kind.DIRECTORY:
            return f"{self._name} exists"
        if name.inode:
            raise self._unresolved(f"{self._name} exists. Move it away")
        files.create(self._entry.number, name, change)
        return f"{self._name} is created"

    def _write(self, change: RefusedChange | None) -> None:
        """Upload the preserved data of a refused write. If there is none, the refused file was
        empty."""
        state = self._state
        preserved = self._preserved
        self._check_found(state.name)
        if preserved is not None and not local_paths.is_file(preserved):
            raise self._unresolved(f"{preserved} has been deleted. Write the file again", BOTH)
        if state.name.inode and (
            state.name.kind != Kind.FILE or (not preserved and state.name.size)
        ):
            raise self._unresolved(f"another file has the name {self._name}. Move it away")
        self._check_unchanged()
        self._check_idle(state.name)
        self._files.change_names(self._their_companions(), self._inspected)
        is_new = not state.name.inode
        if is_new:
            self._files.create(self._entry.number, state.name, change)
        if preserved is None:
            return
        mtime_ns = None if change is None else change.mtime_ns
        try:
            file = self._new_file() if is_new else state.name
            self._files.replace_content(
                file, preserved, state.cache, mtime_ns=mtime_ns, is_new=is_new
            )
        except OSError, TideError:
            if is_new:
                with suppress(OSError, TideError):
                    self._files.change_names([NameChange(self._new_file())])
            raise

    def _new_file(self) -> Located:
        file = self._files.inspect(self._entry.number).name
        if file.size or file.kind != Kind.FILE:
            raise TideError(Code.LAYOUT_CHANGED, f"{self._name} has just been changed")
        return file

    # --- comparing and merging

    def _has_two_files(self) -> bool:
        name = self._state.name
        copy = self._state.copy
        if copy is None:
            return (
                name.kind == Kind.FILE
                and self._preserved is not None
                and local_paths.is_file(self._preserved)
            )
        return name.kind == copy.kind == Kind.FILE and name != copy

    def two_links(self) -> tuple[Path, Path] | None:
        """Return the paths of the local and remote versions, if both are symbolic links."""
        with suppress(TideError):  # ``two_files`` explains the error
            name = self._state.name
            copy = self._state.copy
            if copy is not None and copy != name and name.kind == copy.kind == Kind.SYMLINK:
                return self._files.path(copy), self._name
        return None

    def two_files(self) -> tuple[Path, Path]:
        """Return the paths of the local and remote versions. Raises Failure unless both are regular
        files."""
        entry = self._entry
        try:
            copy = self._state.copy
        except TideError as error:
            raise Failure(Exit.FAILURE, f"conflict {entry.number}: {_explained(error)}") from None
        ours = self._preserved if copy is None else self._files.path(copy)
        if ours is None or not self._has_two_files():
            text = f"conflict {entry.number} has no two files to compare: {entry.detail}"
            raise Failure(Exit.FAILURE, text)
        return ours, self._name

    def _merge(self, program: str) -> str:
        """Replace the remote version by the result of a merge command, and delete the local
        version."""
        state = self._state
        if state.companions:
            raise self._unresolved(
                f"{self._name} is one of a set of files, and --with merges only single files."
                " Merge the sets with their own program",
                f"{LOCAL}, {REMOTE} or {BOTH}",
            )
        ours, theirs = self.two_files()
        self._check_unchanged()
        with tempfile.TemporaryDirectory(prefix="tidefs-merge-") as directory:
            given = [Path(directory, name) for name in (LOCAL, "base", REMOTE)]
            shutil.copyfile(ours, given[0])
            has_base = self._copy_base(given[1])
            shutil.copyfile(theirs, given[2])
            _run(program, given, has_base=has_base)
            now = self._files.inspect(self._entry.number)
            if (now.name, now.copy) != (state.name, state.copy):
                raise TideError(Code.LAYOUT_CHANGED, "a version has changed during the merge")
            if state.copy is not None:
                self._restrict(theirs, state.copy)
            self._files.replace_content(state.name, given[0], state.cache)
        if state.copy is not None:
            self._files.change_names([NameChange(state.copy)])
        return f"{theirs} is the result of {program}"

    def _restrict(self, result: Path, copy: Located) -> None:
        """Let nobody read the result who cannot read the local version. ``result``: the inode that
        will have the data under the conflicting name."""
        ours = self._files.path(copy)
        before = after = _permissions(result)
        # The other names of a file are unknown, so no directory is certain to protect it.
        has_links = result != ours and self._state.name.links > 1
        above = [] if has_links else self._directories_above(self._state.name)
        lacking = [
            barrier
            for barrier in self._directories_above(copy)
            if all(directory.exceeds(barrier) for directory in above)
        ]
        for barrier in (_permissions(ours), *lacking):
            after = after._replace(mode=after.within(barrier))
        if (mode := after.mode) != before.mode:
            result.chmod(mode)
            echo(
                f"conflict {self._entry.number}: the local version has fewer readers, so the"
                f" result gets mode {mode:o}"
            )

    def _directories_above(self, name: Located) -> list[Permissions]:
        """Without the mount point, which is above all names."""
        depth = name.path.strip(b"/").count(b"/")
        return [_permissions(path) for path in self._files.path(name).parents[:depth]]

    def _copy_base(self, path: Path) -> bool:
        """Write the common ancestor to ``path``; False, and an empty file, if it is unavailable."""
        with suppress(FileNotFoundError):  # the cache has evicted it
            if self._entry.base:
                shutil.copyfile(reachable(self._entry.base), path)
                return True
        path.touch()
        echo(
            f"conflict {self._entry.number}: the common ancestor was not preserved, so the base is"
            " empty"
        )
        return False


def _permissions(file: Path) -> Permissions:
    known = file.stat()
    entries = os.getxattr(file, acl.ACCESS) if acl.ACCESS.decode() in os.listxattr(file) else None
    mode = stat.S_IMODE(known.st_mode)
    return Permissions(stat.S_ISDIR(known.st_mode), mode, known.st_uid, known.st_gid, entries)


def _vacated(name: Located) -> Located:
    return Located(name.path, name.directory, name.name)


def _explained(error: TideError) -> str:
    if error.code is Code.NOT_CACHED:
        return f"the mount is offline or has unsent changes, and needs {error.detail}. Reconnect"
    if error.code is Code.LAYOUT_CHANGED:
        return f"{error.detail}. Check the current versions"
    return f"{error}. Remove the cause"


def _run(program: str, paths: list[Path], *, has_base: bool) -> None:
    try:
        arguments = shlex.split(program)
    except ValueError as error:
        raise Failure(Exit.USAGE, f"--with {program}: {error}") from None
    if not arguments:
        raise Failure(Exit.USAGE, "--with needs a command")
    try:
        code = subprocess.run([*arguments, *paths], check=False).returncode
    except OSError as error:
        raise Failure(Exit.MISSING_PREREQUISITE, f"{arguments[0]}: {error.strerror}") from None
    if code:
        cause = "if the edits overlap" if has_base else "if the base is missing, as it is here"
        raise Failure(
            Exit.FAILURE,
            f"{arguments[0]} exited with code {code}, so nothing is changed. A merge tool fails"
            f" {cause}: use an interactive one, or choose a version with"
            " `tidefs conflicts resolve`",
        )
