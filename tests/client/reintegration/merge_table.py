"""The table of conflicts in docs/spec/offline.md as data, and the player of its cases."""

from typing import NamedTuple


class Row(NamedTuple):
    """One row of the table, in the words of the documentation.

    ``one`` and ``other`` are the machines' actions, ``result`` is the outcome, and ``cases`` are
    the tests of the row.
    """

    one: str
    other: str
    result: str
    listed: str
    cases: list


class Case(NamedTuple):
    """One test of a row.

    ``before``, ``one`` and ``other`` list ``Laptop`` methods with their arguments. ``after`` has
    the resulting tree if ``one`` reconnects first, and for the opposite order; ``BESIDE`` in a path
    marks a conflict copy. ``kinds`` has the second machine's conflict kinds for each order.
    """

    name: str
    before: list
    one: list
    other: list
    after: tuple
    kinds: tuple = ((), ())


def same(tree):
    """Expect the same tree in both orders."""
    return tree, tree


BESIDE = " (conflict, WHO 2023-11-14)"
F, G, D = "/f.txt", "/g.txt", "/d"
BESIDE_F = f"/f{BESIDE}.txt"
OLD = [("put", F, b"old")]
CONTESTED = {F: b"one", BESIDE_F: b"other"}, {F: b"other", BESIDE_F: b"one"}
UPDATES = (("update/update",), ("update/update",))
NAMES = (("name/name",), ("name/name",))


def appended(name, old, one, other):
    """Appends that do not merge."""
    after = {F: old + one, BESIDE_F: old + other}, {F: old + other, BESIDE_F: old + one}
    calls = [("put", F, old)], [("append", F, one)], [("append", F, other)]
    return Case(f"appended {name}", *calls, after, UPDATES)


def replace(data):
    """Save by renaming a new file over the old one, as many programs do."""
    return [("put", "/f.new", data), ("move", "/f.new", F)]


def back_up(data):
    """Save with a temporary backup, as editors such as vim do."""
    return [("move", F, "/f.txt~"), ("put", F, data), ("remove", "/f.txt~")]


def anew(data):
    """Save by removing and recreating the file, as other editors do."""
    return [("remove", F), ("put", F, data)]


def savings():
    """Return a case for each pair of ways to save a file."""
    ways = {
        "in place": lambda data: [("put", F, data)],
        "replaced": replace,
        "backed up": back_up,
        "anew": anew,
    }
    return [
        Case(
            f"{first}, {second}",
            OLD,
            ways[first](b"one"),
            ways[second](b"other"),
            CONTESTED,
            UPDATES,
        )
        for first in ways
        for second in ways
    ]


def against_removal():
    """Return a case for each way to save a file that the other machine has removed."""
    saved = {"in place": [("put", F, b"one")], "replaced": replace(b"one")}
    saved |= {"backed up": back_up(b"one"), "anew": anew(b"one")}
    removed = [("remove", F)]
    new = "backed up", "anew"  # these remove the old file themselves
    return [
        Case(
            name, OLD, how, removed, same({F: b"one"}), (STAYS[0], () if name in new else STAYS[1])
        )
        for name, how in saved.items()
    ]


N = "/n"
BESIDE_N = f"{N}{BESIDE}"
REMOVAL = "`remove/update` or `update/remove`"
STAYS = (("remove/update",), ("update/remove",))
MOVED = (("moved/moved",), ("moved/moved",))


def made(kind, data):
    """Return the actions that create an object of this kind at ``N``, and the resulting subtree."""
    return {
        "file": ([("put", N, data)], {"": data}),
        "directory": (
            [("mkdir", N), ("put", f"{N}/{data.decode()}", data)],
            {"": None, f"/{data.decode()}": data},
        ),
        "symlink": ([("symlink", N, data)], {"": "-> " + data.decode()}),
        "hard link": ([("link", f"/{data.decode()}", N)], {"": data}),
    }[kind]


def names():
    """Return a case for each pair of object kinds created under the same name."""
    found = []
    linked = {"/one": b"one", "/other": b"other"}
    for kind in ("file", "directory", "symlink", "hard link"):
        for other_kind in ("file", "directory", "symlink", "hard link"):
            if kind == other_kind == "directory":
                continue
            one, ones = made(kind, b"one")
            other, others = made(other_kind, b"other")
            after = tuple(
                linked
                | {N + below: data for below, data in first.items()}
                | {BESIDE_N + below: data for below, data in second.items()}
                for first, second in ((ones, others), (others, ones))
            )
            before = [("put", path, data) for path, data in linked.items()]
            found.append(Case(f"{kind}, {other_kind}", before, one, other, after, NAMES))
    return found


IN_D = [("mkdir", D), ("put", f"{D}/a", b"old")]
WRITE_A = [("put", f"{D}/a", b"one")]
ADD_X = [("put", f"{D}/x", b"one")]
LINKED = [*OLD, ("link", F, G)]

ROWS = [
    Row("wrote a file", "wrote the file", "both versions", "`update/update`", savings()),
    Row(
        "appended lines of text to a file",
        "appended lines of text to the file",
        "one file with both additions, the first machine's first",
        "-",
        [
            Case(
                "appended",
                [("put", F, b"old\n")],
                [("append", F, b"one\n")],
                [("append", F, b"other\n")],
                ({F: b"old\none\nother\n"}, {F: b"old\nother\none\n"}),
            )
        ],
    ),
    Row(
        "appended other data to a file",
        "appended to the file",
        "both versions",
        "`update/update`",
        [
            appended("a NUL", b"old\n", b"o\0ne\n", b"other\n"),
            appended("half a line", b"old\n", b"one", b"other\n"),
            appended("the rest of a line", b"old", b"one\n", b"other\n"),
            appended("binary data to an empty file", b"", b"\0\1", b"\0\2"),
            appended("the same binary data", b"old\n", b"\0", b"\0"),
            appended("a NUL in a chunk", b"old\n" * 9_000, b"\0" + b"one\n" * 9_000, b"other\n"),
        ],
    ),
    Row(
        "wrote or created a file",
        "wrote the same data",
        "one file",
        "-",
        [
            Case("written", OLD, [("put", F, b"new")], [("put", F, b"new")], same({F: b"new"})),
            Case("replaced", OLD, replace(b"new"), replace(b"new"), same({F: b"new"})),
            Case("made", [], [("put", F, b"new")], [("put", F, b"new")], same({F: b"new"})),
            Case("links", [], [("symlink", N, b"a")], [("symlink", N, b"a")], same({N: "-> a"})),
            Case(
                "hard links", OLD, [("link", F, G)], [("link", F, G)], same({F: b"old", G: b"old"})
            ),
        ],
    ),
    Row("wrote a file", "removed the file", "the written file", REMOVAL, against_removal()),
    Row(
        "moved a file or directory",
        "removed it",
        "it exists at the new path; a directory has only its changed entries",
        REMOVAL,
        [
            Case("file", OLD, [("move", F, G)], [("remove", F)], same({G: b"old"}), STAYS),
            Case(
                "directory",
                IN_D,
                [("move", D, "/e")],
                [("remove", D)],
                ({"/e": None, "/e/a": b"old"}, {"/e": None}),
                STAYS,
            ),
        ],
    ),
    Row(
        "moved a file or directory",
        "moved it elsewhere",
        "the first machine's move applies",
        "`moved/moved`",
        [
            Case(
                "file",
                OLD,
                [("move", F, "/1")],
                [("move", F, "/2")],
                ({"/1": b"old"}, {"/2": b"old"}),
                MOVED,
            ),
            Case(
                "directory",
                [("mkdir", D)],
                [("move", D, "/1")],
                [("move", D, "/2")],
                ({"/1": None}, {"/2": None}),
                MOVED,
            ),
            Case(
                "into each other",
                [("mkdir", "/a"), ("mkdir", "/b")],
                [("move", "/a", "/b/a")],
                [("move", "/b", "/a/b")],
                ({"/b": None, "/b/a": None}, {"/a": None, "/a/b": None}),
                MOVED,
            ),
            Case("same place", OLD, [("move", F, G)], [("move", F, G)], same({G: b"old"})),
        ],
    ),
    Row(
        "moved a file or directory",
        "changed its contents",
        "both changes apply",
        "-",
        [
            Case("file", OLD, [("move", F, G)], [("put", F, b"new")], same({G: b"new"})),
            Case(
                "directory",
                IN_D,
                ADD_X,
                [("move", D, "/e")],
                same({"/e": None, "/e/a": b"old", "/e/x": b"one"}),
            ),
        ],
    ),
    Row(
        "removed a directory tree",
        "moved a directory of that tree",
        "the moved directory, with its contents if the move came first",
        REMOVAL,
        [
            Case(
                "rescue",
                [("mkdir", D), ("put", f"{D}/x", b"x")],
                [("remove", f"{D}/x"), ("remove", D)],
                [("move", D, N)],
                ({N: None}, {N: None, f"{N}/x": b"x"}),
                STAYS[::-1],
            )
        ],
    ),
    Row(
        "wrote a file",
        "moved the file, and gave its name to another file",
        "both versions",
        "`update/update`",
        [
            Case(
                "backup",
                OLD,
                [("put", F, b"one")],
                [("move", F, G), ("put", F, b"other")],
                tuple({**one, G: b"old"} for one in CONTESTED),
                UPDATES,
            )
        ],
    ),
    Row(
        "removed a file or directory",
        "removed it",
        "it is removed",
        "-",
        [
            Case("file", OLD, [("remove", F)], [("remove", F)], same({})),
            Case("directory", IN_D, [("remove", D)], [("remove", D)], same({})),
            Case(
                "one of two names", LINKED, [("remove", G)], [("put", F, b"one")], same({F: b"one"})
            ),
        ],
    ),
    Row(
        "removed one of a file's two names",
        "removed the other name",
        "the file, under the name that the second machine removed",
        "`remove/update`",
        [
            Case(
                "both names",
                LINKED,
                [("remove", F)],
                [("remove", G)],
                ({G: b"old"}, {F: b"old"}),
                (("remove/update",), ("remove/update",)),
            ),
        ],
    ),
    Row(
        "added a hard link to a file",
        "removed the original name",
        "the file, under the new name",
        "`update/remove`",
        [
            Case(
                "link",
                OLD,
                [("link", F, G)],
                [("remove", F)],
                same({G: b"old"}),
                ((), ("update/remove",)),
            )
        ],
    ),
    Row(
        "created a file, link or directory",
        "created something else under that name",
        "both versions",
        "`name/name`",
        names(),
    ),
    Row(
        "created a directory, or changed its contents",
        "created or replaced a directory of that name",
        "one directory with the entries of both, if [the same users can read both](#privacy)",
        "-",
        [
            Case(
                "made",
                [],
                [("mkdir", D), *ADD_X],
                [("mkdir", D), ("put", f"{D}/y", b"other")],
                same({D: None, f"{D}/x": b"one", f"{D}/y": b"other"}),
            ),
            Case(
                "replaced",
                IN_D,
                ADD_X,
                [("remove", D), ("mkdir", D), ("put", f"{D}/y", b"other")],
                same({D: None, f"{D}/x": b"one", f"{D}/y": b"other"}),
            ),
        ],
    ),
    Row(
        "changed a directory's contents",
        "removed the directory",
        "the directory, with the changed entries",
        REMOVAL,
        [
            Case(
                "new file", IN_D, ADD_X, [("remove", D)], same({D: None, f"{D}/x": b"one"}), STAYS
            ),
            Case(
                "written file",
                IN_D,
                WRITE_A,
                [("remove", D)],
                same({D: None, f"{D}/a": b"one"}),
                (("remove/update",) * 2, ("update/remove",) * 2),
            ),
        ],
    ),
    Row(
        "changed a directory's contents",
        "replaced the directory with a file",
        "both versions",
        "`update/update` or `update/remove`",
        [
            Case(
                "file",
                IN_D,
                ADD_X,
                [("remove", D), ("put", D, b"other")],
                (
                    {D: None, f"{D}/x": b"one", f"{D}{BESIDE}": b"other"},
                    {D: b"other", f"{D}{BESIDE}": None, f"{D}{BESIDE}/x": b"one"},
                ),
                (("update/update",), ("update/remove",)),
            )
        ],
    ),
]


async def play(machine, actions):
    for name, *arguments in actions:
        await getattr(machine, name)(*arguments)
