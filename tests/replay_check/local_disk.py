"""The calls of the check, and their results on a local disk. Does no I/O.

A tree is a dict: the inode under each ``Name``, and the ``Mode`` and the ``Data`` of each inode. An
inode of the initial tree is identified by its path, and a new one by its call. The data of a file
is a sequence of *tokens*, each of which one call has written.
"""

from functools import lru_cache
from stat import S_ISGID
from typing import NamedTuple

from tidefs.tests.readers import OTHER_GROUP, OWN_GROUP, READ, READERS, SEARCH, Access

WORD = 9
"""The length of a short token with its last byte: a newline, or a NUL if it is binary. A long one
repeats its word, and needs a chunk."""
LONG = 2_100
ROOT = ""

TREE = (
    "write a",
    "write b",
    "chmod b 600",
    "fill g",
    "mkdir d 700",
    "write d/c",
    "mkdir e 755",
    "mkdir s 755",
    "write s/f",
    "chmod s/f 640",
    f"chgrp s {OTHER_GROUP}",
    "chmod s 2755",
    "mkdir p 750",
    "mkdir p/q 700",
    "write p/q/h",
    "mkdir r 700",
    "ln p/q/h r/h",
    "mkdir z 755",
    "write z/old",
    "write z/lock",
)
BYSTANDER = "write z/new", "rm z/old"
"""The calls of an unrelated program, which follow each local history."""

CALLS = (
    "write a",
    "patch a",
    "append a",
    "record a",
    "empty a",
    "rm a",
    "chmod a 600",
    "chmod b 644",
    "mv a n",
    "mv a b",
    "mv n a",
    "mv d/c a",
    "ln a n",
    "write n",
    "fill n",
    "mkdir n 755",
    "write n/c",
    "chmod n 700",
    "rmdir n",
    "write d/c",
    "chmod d 755",
    "rmdir e",
    "mv a e/a",
    "write s/f",
    "rm s/f",
    "patch g",
    "cover g",
    "extend g",
)
"""``write`` and ``fill`` create or rewrite a file, with little data or with a chunk. ``append`` and
``extend`` do the same with O_APPEND, and ``record`` appends binary data. ``patch`` overwrites the
first token, and ``cover`` all."""
PRIVATE_CALLS = (
    *("write r/h", "append p/q/h", "write p/n", "write p/q/n", "rm r/h"),
    *("chmod r 755", "chmod p 755", "chmod p 700", "chmod p/q 755", "chmod r/h 600"),
    *(f"chgrp p {OTHER_GROUP}", f"chgrp p {OWN_GROUP}", "chmod p 2750"),
    *("acl p", "acl p/q", "acl p/n", "chmod p/n 640"),
    *("mv p/q e/q", "mv r/h p/n", "mv p/n n", "ln r/h n"),
)
"""A second set of calls, for hard links, nested private directories, groups and ACLs. ``acl`` lets
one more user read."""
APPENDS = "append", "extend", "record"
WHOLE = "write", "fill", "cover"
PERMITTING = "chmod", "chgrp", "acl"
WITH_CHUNKS = "fill", "cover", "extend"


class Name(NamedTuple):
    directory: object
    name: str


class Mode(NamedTuple):
    """Its value is an ``Access``."""

    inode: object
    kind: str = "mode"


class Data(NamedTuple):
    inode: object
    kind: str = "data"


class Below(NamedTuple):
    """All that is below a directory."""

    inode: object
    kind: str = "below"


class ImpossibleError(Exception):
    """A call would fail, or change nothing."""


class Step(NamedTuple):
    """A call between two trees. ``subjects``: the names and the inodes that it changes. ``above``:
    the directories on its paths, and above each name of a file that it writes.
    ``name`` and ``inode`` are those of its first path."""

    call: str
    author: str
    before: dict
    after: dict
    subjects: frozenset
    above: frozenset
    name: Name
    inode: object

    @property
    def verb(self):
        return self.call.split()[0]

    @property
    def tokens(self):
        return tokens_of(self.verb, self.author)

    @property
    def writes(self):
        return self.verb in (*WHOLE, *APPENDS, "patch", "empty")

    @property
    def changed(self):
        return differences(self.before, self.after)

    @property
    def affects(self):
        return self.subjects | set(map(Below, self.above))

    @property
    def depends_on(self):
        """A call that removes a directory, or gives it more readers, concerns all below it."""
        is_wide = self.verb == "rmdir" or self._may_admit(self.after, self.before)
        return self.subjects | self.above | ({Below(self.inode)} if is_wide else set())

    @property
    def restricts(self):
        return self._may_admit(self.before, self.after)

    def _may_admit(self, tree, other):
        """Whether the call's inode may admit more users in one tree than in the other."""
        if self.verb != "chmod":
            return self.verb in PERMITTING
        return bool(tree[Mode(self.inode)].bits & ~other[Mode(self.inode)].bits & 0o077)


def tokens_of(verb, author):
    """The tokens of a call. The last character states the length, or that a token is binary."""
    ends = {"write": "hs", "fill": "hL", "cover": "hL", "patch": "h", "append": "s", "extend": "L"}
    ends["record"] = "b"
    return tuple(f"{author:_<{WORD - 3}}:{end}" for end in ends.get(verb, ""))


def is_binary(token):
    return token[-1] == "b"


def bytes_of(tokens):
    return b"".join(_word(token) * (LONG if token[-1] == "L" else 1) for token in tokens)


def _word(token):
    return token.encode() + (b"\0" if is_binary(token) else b"\n")


def differences(before, after):
    return {key for key, _ in before.items() ^ after.items()}


def holders(tree):
    """By token, the files that have it, each as often as it does."""
    found = {}
    for key, tokens in tree.items():
        if type(key) is Data:
            for token in tokens:
                found.setdefault(token, []).append(key.inode)
    return found


def readers(tree):
    """Each token, with each user who can read it under some path."""
    return _readers_of(frozenset(tree.items()))


@lru_cache(1_024)  # neighbouring cases pass through the same trees
def _readers_of(items):
    tree = dict(items)
    return frozenset((token, one) for one in READERS for token in _readable_tokens(tree, one))


def _readable_tokens(tree, reader):
    names = [(key.directory, inode) for key, inode in tree.items() if type(key) is Name]
    reachable = [ROOT]
    for directory in reachable:  # the list grows
        reachable += (
            inode
            for parent, inode in names
            if parent == directory
            and tree[Mode(inode)].admits(reader, READ if Data(inode) in tree else SEARCH)
        )
    return {token for inode in reachable for token in tree.get(Data(inode), ())}


def _ancestors(tree, inode):
    found = [inode]
    for below in found:  # the list grows
        found += (key.directory for key, one in tree.items() if type(key) is Name and one == below)
    return [one for one in found[1:] if one != ROOT]


def resolve(tree, path):
    """The last name of a path, and the directories above it."""
    *parents, name = path.split("/")
    above = [ROOT]
    for parent in parents:
        above.append(tree.get(Name(above[-1], parent)))
        _require(above[-1] is not None and Data(above[-1]) not in tree)
    return Name(above[-1], name), above[1:]


def step(tree, call, author):
    """Make a call, or raise ImpossibleError."""
    verb, path, argument = [*call.split(), ""][:3]
    (name, above), after = resolve(tree, path), dict(tree)
    inode, subjects = tree.get(name), set()
    if inode is None:
        _require(verb in ("write", "fill", "mkdir"))
        inode = after[name] = author
        parent = tree.get(Mode(name.directory), Access(0))
        group = parent.group if parent.bits & S_ISGID else OWN_GROUP
        after[Mode(inode)] = Access(int(argument or "644", 8), group)
        after |= {} if verb == "mkdir" else {Data(inode): tokens_of(verb, author)}
        subjects.add(name)
    elif verb in ("rm", "rmdir", "mv", "ln"):
        if verb != "mv":
            _require((Data(inode) not in tree) == (verb == "rmdir"))
            _require(all(key.directory != inode for key in tree if type(key) is Name))
        else:  # only ``PRIVATE_CALLS`` move a directory
            _require(Data(inode) in tree or call in PRIVATE_CALLS)
        if verb != "ln":
            subjects.add(name)
            del after[name]
        if argument:
            target, more = resolve(tree, argument)
            replaced = tree.get(target)
            _require(replaced is None or (verb == "mv" and Data(replaced) in tree))
            _require(replaced != inode)
            after[target], above = inode, above + more
            subjects.update(filter(None, (target, replaced)))
    elif verb in PERMITTING:
        after[Mode(inode)] = _permitted(tree[Mode(inode)], verb, argument)
        _require(after[Mode(inode)] != tree[Mode(inode)])
    else:
        _require(verb != "mkdir" and Data(inode) in tree)
        after[Data(inode)] = _written(tree[Data(inode)], verb, tokens_of(verb, author))
        above = _ancestors(tree, inode)
    for gone in {one for one in subjects | {inode} if Mode(one) in after} - set(after.values()):
        del after[Mode(gone)]
        after.pop(Data(gone), None)
    return Step(
        call, author, tree, after, frozenset({*subjects, inode}), frozenset(above), name, inode
    )


def _permitted(access, verb, argument):
    if verb == "chmod":
        return access._replace(bits=int(argument, 8))
    return access._replace(group=int(argument)) if verb == "chgrp" else access.with_guest()


def _written(old, verb, new):
    if verb in APPENDS:
        return old + new
    if verb == "patch":
        _require(len(old) > 1 and old[0][-1] != "L")
        return new + old[1:]
    if verb == "cover":
        _require([token[-1] for token in old[:2]] == ["h", "L"])
        return new + old[2:]
    _require(old or new)
    return new


def _require(is_possible):
    if not is_possible:
        raise ImpossibleError


def play(tree, calls, side):
    """The steps of a history. The authors are ``side`` with a number."""
    steps = []
    for at, call in enumerate(calls):
        steps.append(step(steps[-1].after if steps else tree, call, f"{side}{at}"))
    return steps


def _initial():
    tree = {}
    for call in TREE:
        tree = step(tree, call, call.split()[1]).after
    return tree


INITIAL = _initial()
