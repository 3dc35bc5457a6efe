"""A client that reclaims its expired sessions, as `client/servers/leader_link.py` and
`client/locks/manager.py` do."""

from msgspec.structs import replace
from tidefs.fs.limits import LOCK_END

from .client import WHOLE, Client, holder
from .messages import LOGGED, NEXT_SESSION, QUEUED


class ReturningClient(Client):
    """During a return, ``sent`` has calls of the silent sessions, whose outcomes are unknown, and
    calls of the new session, which are sent after the return."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.silent = []
        self.reclaimed_count = 0
        self.has_lost_lock = False
        self.unleased = set()
        """The inodes whose unreported releases have outlived their write leases."""

    def view(self):
        view = super().view()
        return view._replace(
            locks={inode for inode in view.locks if not self.is_calling(inode, "unlock")},
            unsent=view.unsent - (self.unleased - self.dirty),
            has_lost_lock=self.has_lost_lock,
        )

    def _calls_on(self, inode):
        for cause, event in super()._calls_on(inode):
            if event[0] != "unlock":
                yield cause, event
            elif not self.is_calling(inode, "unlock"):
                yield "due", event  # so a wait that never ends is a deadlock

    def unlock(self, inode):
        if not self.locks.unlock(holder(inode), 0, LOCK_END):
            self.call("unlock", inode)

    def reply(self, reply):
        if reply.call.session == self.session and reply.call in self.sent:
            self._complete(reply)

    def _complete(self, reply):
        kind, inode = reply.call.kind, reply.call.inode
        if reply.version == QUEUED:
            del self.sent[reply.call]
            self.call("poll", inode)
            return
        super().reply(reply)
        if kind == "unlock":
            self.held.unlocked(holder(inode), 0, LOCK_END)
        elif kind == "poll":
            self.held.granted(holder(inode), WHOLE, 1, 0)
            self.locks.granted(holder(inode), WHOLE, 1, 0, 0)
        self.unleased = set(filter(self.locks.has_unreported, self.unleased))

    # --- the return

    def expired(self, session):
        if session != self.session:
            return
        self.silent.append(session)
        self.session += NEXT_SESSION
        self.has_session_lease = False
        self.table.expired()
        self.dirty.clear()
        self.recalls.clear()
        self.unleased = set(filter(self.locks.has_unreported, self.inodes))
        for call in list(self.sent):
            if call.kind == "commit":
                del self.sent[call]
            elif call.kind not in LOGGED or call.session != self.silent[0]:
                self._repeat(call)
        self._resume()

    def _repeat(self, call):
        kind = "wait" if call.kind == "poll" else call.kind
        self.sent[replace(call, kind=kind, session=self.session)] = self.sent.pop(call)

    def _resume(self):
        if not self.silent:
            super()._resume()
            return
        self.is_linked, self.reclaimed_count = False, 0
        self.generations.end_all()
        self.send("open", self.session)

    def continue_return(self):
        silent = self.silent[self.reclaimed_count]
        if in_doubt := [call for call in self.sent if call.session == silent]:
            self.send("get_reply", min(in_doubt, key=lambda call: call.number))
        else:
            self.send("reclaim", self.session, silent)

    def stored(self, reply, is_applied):
        """A stored grant may have been revoked, and a place in the queue has ended."""
        if is_applied and (reply.call.kind not in ("lock", "wait") or reply.version is None):
            self._complete(reply)
        else:
            self._repeat(reply.call)
        self.continue_return()

    def reclaimed(self, locked):
        self.reclaimed_count += 1
        if self.reclaimed_count < len(self.silent):
            self.continue_return()
            return
        for inode in set(self.inodes).difference(locked):
            self.has_lost_lock |= self.held.holds(holder(inode))
            self.held.unlocked(holder(inode), 0, LOCK_END)
            self.locks.drop(inode)
        self.unleased.intersection_update(locked)
        self.silent, self.reclaimed_count = [], 0
        self._resume()
