"""The crash states of scripted traces, under each set of rules."""

import itertools
import random

import pytest
from tidefs.client import call_trace as trace
from tidefs.client.modes import MODES
from tidefs.deploy.fstest.stress.crash_states import directories
from tidefs.deploy.fstest.stress.crash_states.model.calls import NotModelledError, read_run
from tidefs.deploy.fstest.stress.crash_states.model.crashes import Crash
from tidefs.deploy.fstest.stress.crash_states.model.edits import Resize
from tidefs.deploy.fstest.stress.crash_states.model.explanation import explain
from tidefs.deploy.fstest.stress.crash_states.model.trees import (
    BLOCK_BYTES,
    SparseContent,
    content_of,
)
from tidefs.fs import acl
from tidefs.fs.attributes import Kind
from tidefs.tests.deploy.stress.crash_scripts import (
    FILES,
    LARGE,
    PROCESS,
    RULES,
    SYNCED,
    TOP,
    Script,
    as_text,
    data_of,
)
from tidefs.tests.deploy.stress.kill_rules import changes_after_kill
from tidefs.tests.tiers import seeds


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("data", [b"new", b"new" + LARGE], ids=["small", "large"])
def test_a_kill_loses_only_the_data_of_open_files(mode, data):
    script = Script(f=b"old").create("t").write("t", data).close("t").rename("t", "f")
    script.create("g").write("g", data).print()
    states = script.states(mode, printed=True, in_mode=changes_after_kill)
    assert states in ({"f=new g="}, {"f=new g=new"}, {"f=new g=", "f=new g=new"})


@pytest.mark.parametrize("rules", RULES)
def test_a_rewrite_in_place_is_atomic_only_in_sessions(rules):
    script = Script(f=b"old").open("f", truncates=True).write("f", b"new").close("f")
    empty = set() if rules in ("afs", "coda") else {"f="}
    zeros = {"f=\0\0\0"} if rules == SYNCED else set()
    assert script.states(rules) == {"f=old", "f=new", *empty, *zeros}


@pytest.mark.parametrize("rules", RULES)
@pytest.mark.parametrize("data", [b"new", b"new" + LARGE], ids=["small", "large"])
def test_every_mode_orders_a_rename_after_closed_data(rules, data):
    script = Script(f=b"old").create("t").write("t", data).close("t").rename("t", "f")
    assert ("f=" in script.states(rules)) == (rules == SYNCED)


@pytest.mark.parametrize("rules", RULES)
def test_a_rename_overtakes_the_data_of_an_open_file_in_some_modes(rules):
    script = Script().create("t").write("t", b"new").rename("t", "f").close("f")
    assert ("f=" in script.states(rules)) == (rules not in ("strict", "uncached"))


@pytest.mark.parametrize("rules", RULES)
def test_the_sync_of_a_file_covers_its_name_only_on_tidefs(rules):
    script = Script().create("f").write("f", b"new").sync("f").print()
    assert script.states(rules, printed=True) == {"f=new", *[""] * (rules == SYNCED)}


@pytest.mark.parametrize("rules", RULES)
def test_a_close_makes_data_certain_only_without_write_back(rules):
    script = Script(f=b"old").open("f").write("f", b"new").close("f").print()
    assert ("f=old" in script.states(rules, printed=True)) == (rules not in ("nfs", "uncached"))


@pytest.mark.parametrize("rules", RULES)
def test_a_sync_does_not_cover_a_concurrent_change(rules):
    script = Script().create("f").sync(".", overlaps=2).print()
    assert ("" in script.states(rules, printed=True)) == (rules not in ("nfs", "uncached"))


def test_strict_orders_writes_to_small_files_only():
    def states(old):
        return Script(a=old, b=b"...").write("a", b"new").write("b", b"new").states("strict")

    assert states(b"...") == {"a=... b=...", "a=new b=...", "a=new b=new"}
    assert states(LARGE) == {*states(b"..."), "a=... b=new"}


def test_fdatasync_of_an_overwrite_in_place_leaves_other_changes_uncertain():
    def states(**how):
        script = Script(db=LARGE).create("f").write("db", b"new").sync("db", **how).print()
        return script.states("strict", printed=True)

    assert states() == {"db=new f="}
    assert states(data_only=True) == {"db=new f=", "db=new"}


@pytest.mark.parametrize("rules", ["strict", "nfs", "uncached", SYNCED])
def test_a_store_to_a_mapping_needs_a_sync_of_its_own_file(rules):
    script = Script(f=b"old").open("f").write("f", b"new", owner=None).sync(".")
    assert script.print().states(rules, printed=True) == {"f=old", "f=new"}
    script = Script(f=b"old").open("f").write("f", b"new", owner=None).sync("f")
    assert script.print().states(rules, printed=True) == {"f=new"}


def test_a_sync_publishes_a_copy_without_its_later_writes():
    script = Script(f=b"old").open("f").write("f", b"1").write("f", b"2", 1).sync("f")
    assert script.write("f", b"3", 2).write("f", b"4").states("afs") == {"f=old", "f=12d", "f=423"}


def test_the_close_of_another_process_publishes_only_in_the_background():
    script = Script().create("t").write("t", b"new").close("t", PROCESS + 1).rename("t", "f")
    assert "f=" in script.states("afs")


def test_each_directory_needs_its_own_sync():
    script = Script().make("d", Kind.DIRECTORY).create("d/f").sync("d").print()
    assert script.states(SYNCED, printed=True) == {"", "d/f="}


def test_a_move_between_directories_never_loses_the_file():
    script = Script(f=b"old").make("d", Kind.DIRECTORY).sync(".").rename("f", "d/f").create("f")
    assert all("old" in state for state in script.sync(".").print().states(SYNCED))


def test_a_local_disk_tears_a_write_at_pages_only():
    def contents(data):
        search = Script(f=b"." * 5000).write("f", data, 4095).search(SYNCED)
        inodes = (search.tree(crash).paths[b"./f"] for crash in search.found.values())
        return {data_of(content_of(inode.edits))[4095:4098] for inode in inodes}

    assert contents(b"abc") == {b"...", b"a..", b".bc", b"abc"}


@pytest.mark.ci
@pytest.mark.parametrize("rules", RULES)
def test_only_a_local_disk_can_grow_a_file_without_its_data(rules):
    script = Script(log=b"a").open("log", appends=True)
    script.write("log", b"b", appends=True).write("log", b"c", appends=True).sync("log").print()
    zeros = {b"a\0", b"a\0\0", b"ab\0"} if rules == SYNCED else set()
    assert script.contents(rules) == {b"a", b"ab", b"abc", *zeros}
    assert script.contents(rules, printed=True) == {b"abc"}


def script_without_zeros(rng):
    """Makes no hole, and extends files only by writes."""
    script, sizes = Script(a=b"old", b=LARGE).open("a").open("b"), {"a": 3, "b": len(LARGE)}
    for _ in range(6):
        name = rng.choice([*sizes])
        match rng.randrange(9):
            case 0 | 1:
                script.sync(name, data_only=True, ranges=rng.choice([None, ((0, 1),)]))
            case 2:
                sizes[name] = max(0, sizes[name] - rng.choice([1, 5000]))
                script.truncate(name, sizes[name])
            case 3:
                script.close(name).open(name)
            case 4 if "t" not in sizes:
                script.create("t").write("t", b"." * 5000).rename("t", name)
                sizes = {name: 5000}
            case _:
                offset, data = (
                    max(0, sizes[name] - rng.choice([0, 0, 2])),
                    b"+" * rng.choice([1, 4200]),
                )
                appends = offset == sizes[name] and rng.random() < 0.5
                owner = PROCESS if appends else rng.choice([PROCESS, None])
                script.write(name, data, offset, appends=appends, owner=owner)
                sizes[name] = max(sizes[name], offset + len(data))
    return script


@pytest.mark.ci
@pytest.mark.parametrize("mode", MODES)
def test_no_mode_leaves_zeros_that_nobody_wrote(mode):
    for seed in range(100):
        contents = script_without_zeros(random.Random(seed)).contents(mode)
        assert not any(b"\0" in data for data in contents), seed


@pytest.mark.ci
@pytest.mark.parametrize("rules", RULES)
@pytest.mark.parametrize("owner", [None, PROCESS], ids=["stores", "writes"])
def test_the_sync_of_a_range_covers_only_its_pages(rules, owner):
    """A mount syncs all that it has of the file, which excludes the stores outside the range."""
    script = Script(f=LARGE).open("f")
    for offset in 0, 4000, 8192:
        script.write("f", b"x", offset, owner=owner)
    script.sync("f", data_only=True, ranges=((0, 1),)).print()
    found = {
        data[:1] + data[4000:4001] + data[8192:8193]
        for data in script.contents(rules, printed=True)
    }
    assert found == ({b"xxx"} if owner and rules != SYNCED else {b"xxx", b"xx."})


@pytest.mark.ci
def test_a_synced_range_within_a_large_write_leaves_the_other_pages_uncertain():
    script = Script(f=b"").write("f", b"x" * 5 * 4096).sync("f", ranges=((8192, 8193),)).print()
    pages = {data[::4096] for data in script.contents(SYNCED, printed=True)}
    assert {b"\0\0x", b"\0\0x\0\0", b"xxxxx"} <= pages
    assert {data[2:3] for data in pages} == {b"x"}


def test_fdatasync_does_not_cover_the_mode():
    def modes(**how):
        script = Script(f=b"old")
        script.add(trace.AttributesSet(script.inodes["f"], mode=0o600)).sync("f", **how).print()
        found = (search := script.search(SYNCED)).found.items()
        trees = (search.tree(crash) for state, crash in found if state.printed_bytes)
        return {tree.paths[b"./f"].node.mode for tree in trees}

    assert (modes(), modes(data_only=True)) == ({0o600}, {0o600, 0o644})


def test_a_line_that_is_printed_in_pieces_appears_whole():
    search = Script().create("f").print(b"do").print(b"ne\n").search(SYNCED)
    assert {state.printed_bytes for state in search.found} == {0, 5}


def random_script(rng):
    script, names = Script(a=b"old", b=LARGE).open("a").open("b"), ["a", "b"]
    for number in range(7):
        name, new = rng.choice(names), f"n{number}"
        match rng.randrange(7):
            case 0:
                script.create(new), names.append(new)
            case 1:
                script.rename(name, new), names.remove(name), names.append(new)
            case 2:
                script.sync(rng.choice([name, "."]), data_only=False)
            case 3:
                script.print()
            case 4 if len(names) > 1:
                script.remove(name), names.remove(name)
            case _:
                script.write(name, new.encode(), rng.choice([0, 4095]), appends=rng.random() < 0.3)
    return script


@pytest.mark.parametrize("seed", seeds(40, quick=4))
@pytest.mark.parametrize("rules", ["nfs", "strict", "afs", SYNCED])
def test_the_search_finds_what_trying_every_subset_finds(rules, seed):
    search = random_script(random.Random(seed)).search(rules, seed)
    changes, expected = search.changes, set()
    for now in range(search.first, len(changes)):
        call = changes[now].call
        uncertain = [n for n in range(search.first + 1, now) if changes[n].certain_at >= call]
        for size in range(len(uncertain) + 1):
            for lost in itertools.combinations(uncertain, size):
                crash = Crash(now, lost)
                if all(set(lost).isdisjoint(changes[n].needs) for n in crash.survivors()):
                    expected.add(search.state(crash))
    assert search.is_complete
    assert set(search.found) == expected


def test_a_sample_depends_only_on_the_seed():
    script = Script()
    for number in range(12):
        script.create(f"f{number}").write(f"f{number}", b"new")
    first, again, other = (script.search(SYNCED, seed, states_max=50) for seed in (1, 1, 2))
    assert (len(first.found), first.is_complete) == (50, False)
    assert first.found == again.found != other.found


def test_a_failure_in_a_sample_is_reduced_to_its_cause():
    script = Script(a=b"old", b=b"old", c=b"old")
    script.write("a", b"new").write("b", b"new").write("c", b"new").print().create("later")
    search = script.search(SYNCED, states_max=2)

    def fails(crash):
        return search.state(crash).printed_bytes and "b=old" in as_text(search.tree(crash))

    everything = Crash(search.first + 5, tuple(range(search.first + 1, search.first + 4)))
    explanation = explain(search, search.simplified(everything, fails))
    assert [call.fate for call in explanation.calls] == ["", "lost", "", ""]


def test_an_explanation_names_unpublished_writes_as_lost():
    search = Script().create("t").write("t", b"new").rename("t", "f").close("f").search("afs")
    (crash,) = (one for one in search.found.values() if as_text(search.tree(one)) == "f=")
    explanation = explain(search, crash)
    assert explanation.calls == (
        (1, "create t", ""),
        (2, "write 3 bytes at 0 to t", "lost"),
        (3, "rename t to f", ""),
    )
    assert explanation.remedy == "Call fsync(2) on t before call 3."


def _remedy(script, state):
    search = script.search(SYNCED)
    found = (one for key, one in search.found.items() if key.printed_bytes or "." in state)
    return explain(search, next(one for one in found if as_text(search.tree(one)) == state)).remedy


def test_a_remedy_says_that_its_file_was_renamed():
    script = Script().create("t").write("t", b"new").rename("t", "f").sync(".").print()
    assert _remedy(script, "f=") == "Call fsync(2) on t (renamed by call 3) before call 5."


def test_a_file_that_was_renamed_away_gets_the_remedy_for_backups():
    assert "link(2)" in _remedy(Script(f=b"old").rename("f", "f.bak"), "f.bak=old")


@pytest.mark.parametrize(
    ("record", "reason"),
    [
        (trace.Unrecorded("A reason."), "A reason"),
        (trace.Removed(1, b"elsewhere"), "outside the working directory"),
        (trace.Resized(99, None, 0), "outside the working directory"),
        (trace.XattrSet(FILES, acl.DEFAULT, b"list"), "posix_acl_default of . is not modelled"),
    ],
)
def test_what_the_model_lacks_is_refused(record, reason):
    with pytest.raises(NotModelledError, match=reason):
        Script().add(record).run()


def test_a_trace_that_ends_early_is_refused():
    records = [*Script().records, trace.Removed(TOP, b"output")]
    encoded = b"".join(trace.encode(0, record) for record in records)
    with pytest.raises(NotModelledError, match="could not record all calls"):
        read_run(trace.decode(encoded[:-1]), "top")


@pytest.mark.parametrize("seed", seeds(10, quick=2))
def test_content_behaves_like_a_byte_array(seed):
    rng, content, expected = random.Random(seed), SparseContent(), bytearray()
    for _ in range(30):
        start = rng.randrange(3 * BLOCK_BYTES)
        if rng.random() < 0.3:
            content.apply(Resize(0, 0, start))
            expected = expected[:start].ljust(start, b"\0")
        else:
            data = rng.choice([rng.randbytes, bytes])(rng.randint(1, 2 * BLOCK_BYTES))
            content.write(start, data)
            expected = expected.ljust(start, b"\0")
            expected[start : start + len(data)] = data
        at_once = SparseContent()
        at_once.write(0, bytes(expected))
        assert (data_of(content), content.digest()) == (expected, at_once.digest())


def test_a_created_tree_reads_back_as_it_was_modelled(tmp_path):
    script = Script((tmp_path.stat().st_uid, tmp_path.stat().st_gid))
    script.make("d", Kind.DIRECTORY, 0o500).create("d/f").write("d/f", b"end", 1 << 30)
    script.make("link", Kind.SYMLINK, 0o777, b"d/f").make("fifo", Kind.FIFO)
    script.add(trace.Linked(FILES, b"hard \xff", script.inodes["d/f"]))
    script.add(trace.AttributesSet(script.inodes["d/f"], mode=0, mtime_ns=10**18))
    search = script.search("uncached")
    tree = search.tree(Crash(len(search.changes) - 1))
    directories.create(tree, tmp_path / "state")
    found = (tmp_path / "state/link").stat()
    assert (found.st_nlink, found.st_mtime_ns, found.st_size) == (2, 10**18, (1 << 30) + 3)
    assert directories.read(tmp_path / "state") == tree.listing()
    (tmp_path / "state/d").chmod(0o700)
