"""Random copies, moves and patterns have the results of cp(1) and of fsspec's local file system.

Each exemption names its row under "Differences from local copies" in `docs/reference/fsspec.md`.
"""

import os
import stat
import subprocess
import zlib
from contextlib import nullcontext
from itertools import pairwise
from pathlib import Path
from random import Random

import fsspec
import pytest
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.fs.acl import ACCESS, DEFAULT, AclEntry, Tag, encode
from tidefs.fs.limits import MIB
from tidefs.tests import tiers

pytestmark = [pytest.mark.smoke, pytest.mark.usefixtures("fsspec_instances")]

NAMES = ["run2", "run[2]", "r*", "run?", ".h", "-r", " a#%20 ", "\udcff\n"]
PLAIN = str.maketrans("[*?", "Z+>")
"""Row "literal names": the local file system gets names without patterns, in the same order."""
PATTERNS = ["*", "**", "ru*", "*/*", "run[0-9]", "**/??", "none*"]
STEPS = 30
LOCAL = fsspec.filesystem("file", auto_mkdir=True)


def acl_for(uid):
    rows = [
        (Tag.USER_OBJ, 7),
        (Tag.USER, 6, uid),
        (Tag.GROUP_OBJ, 0),
        (Tag.MASK, 6),
        (Tag.OTHER, 0),
    ]
    return encode([AclEntry(*row) for row in rows])


def opener(store):
    return open if store is os else store.open


def plant(store, top, chance, table, *, links, depth=2):
    """Create a random tree. ``store`` is the module os or a connection."""
    store.mkdir(top)
    for name in chance.sample(NAMES, 2 * depth):
        path, kind = f"{top}/{name.translate(table)}", chance.random()
        if links and kind > 0.85:
            store.symlink(chance.choice(NAMES), path)
            continue
        if kind < 0.45:
            plant(store, path, chance, table, links=links, depth=depth - 1)
            store.chmod(path, chance.choice([0o755, 0o700, 0o1777, 0o2775]))
        else:
            with opener(store)(path, "wb") as file:
                file.seek(chance.choice([0] * 7 + [140_000]))
                file.write(chance.randbytes(chance.randrange(9)))
                file.truncate(file.tell() + chance.choice([0] * 7 + [1 << 17]))
            store.chmod(path, chance.choice([0o644, 0o600, 0o777]))
        if chance.random() < 0.4:
            attribute = chance.choice([ACCESS, DEFAULT]) if kind < 0.45 else ACCESS
            store.setxattr(path, attribute, acl_for(chance.randrange(1, 99)))


def tree_of(store, top, below=""):
    found = {}
    for name in store.listdir(top):
        path, key = f"{top}/{name}", f"{below}/{name}"
        mode = store.lstat(path).st_mode
        if stat.S_ISLNK(mode):
            found[key] = ["l", store.readlink(path)]
            continue
        acls = {one: store.getxattr(path, one) for one in store.listxattr(path) if "acl" in one}
        found[key] = [stat.filemode(mode), acls]
        if stat.S_ISDIR(mode):
            found |= tree_of(store, path, key)
        else:
            with opener(store)(path, "rb") as file:
                found[key].append(zlib.crc32(file.read()))
    return found


class Trees:
    """The trees ``cluster`` and ``disk``, and a local model of each."""

    def __init__(self, seed, fs, url, directory, table, *, links):
        self.chance, self.table = Random(seed), table
        self._places = {"cluster": (fs, "/top"), "disk": (os, f"{directory}/disk/top")}
        self.tops = {"cluster": f"{url}/top", "disk": f"{directory}/disk/top"}
        self.models = {side: f"{directory}/model-{side}/top" for side in self.tops}
        self._paths = {}
        for path in (self.tops["disk"], *self.models.values()):
            Path(path).parent.mkdir()
        for side, place in self._places.items():
            plant(*place, Random(f"{side}{seed}"), {}, links=links)
            plant(os, self.models[side], Random(f"{side}{seed}"), table, links=links)
            self.compare(side, "the start")

    def pick(self, side, endings):
        """A real path and that in the model."""
        path = self.chance.choice(self._paths[side] or ["/none"])
        ending = self.chance.choice(endings)
        if ending[1:] in PATTERNS and (
            path != path.translate(PLAIN) or not os.path.isdir(self.models[side] + path)
        ):
            path = ""
        model = self.models[side] + path.translate(self.table)
        if not os.path.isdir(model) and self.chance.random() < 0.8:
            ending = ""
        return self.tops[side] + path + ending, model + ending

    def compare(self, side, step):
        real = tree_of(*self._places[side])
        self._paths[side] = sorted(path for path in real if path.count("/") < 3)
        plain = {path.translate(self.table): value for path, value in real.items()}
        assert plain == tree_of(os, self.models[side]), ascii(step)


def cp(*words):
    with pytest.raises(SystemExit) as ended:
        tidefs.main(["cp", "-q", *map(str, words)])
    return ended.value.code


def is_within(inner, outer):
    return Path(os.path.realpath(inner)).is_relative_to(os.path.realpath(outer))


def meets_link(source, target):
    if os.path.islink(target.rstrip("/")):
        return True
    names = os.listdir(source) if os.path.isdir(source) and os.path.isdir(target) else []
    return any(meets_link(f"{source}/{name}", f"{target}/{name}") for name in names)


@pytest.mark.parametrize("seed", tiers.seeds(8, quick=0))
def test_cp(seed, fs, url, tmp_path):
    trees, copies = Trees(seed, fs, url, tmp_path, {}, links=True), 0
    for _ in range(STEPS):
        origin, side = trees.chance.sample(["cluster", "cluster", "disk"], 2)
        source, model_source = trees.pick(origin, ["", "", "/", "/.", "//"])
        target, model = trees.pick(side, ["", "", "/", "/.", "/new", "/new/", "/no/new"])
        flags = trees.chance.choice([[], ["-r"], ["-r"], ["-r"]])
        name = os.path.basename(model_source.rstrip("/"))
        if os.path.isdir(model_source) and is_within(model, model_source):
            continue  # row "into itself"
        written = f"{model}/{name}" if os.path.isdir(model) else model
        if not os.path.isfile(model) and meets_link(model_source, written):
            continue  # row "links at the destination"
        done = subprocess.run(["cp", *flags, model_source, model], check=False)
        step = (*flags, source, target)
        assert bool(cp(*step)) == bool(done.returncode), ascii(step)
        trees.compare(side, step)
        copies += not done.returncode
    assert copies


def outcome(method, *arguments, **options):
    try:
        method(*arguments, **options)
    except (OSError, ValueError) as error:
        return "missing" if isinstance(error, FileNotFoundError) else "refused"
    return "done"


SIDES = {"get": ("cluster", "disk"), "put": ("disk", "cluster")}


@pytest.mark.parametrize("seed", tiers.seeds(12, quick=1))
def test_fsspec(seed, fs, url, root, tmp_path):
    tide = fsspec.url_to_fs(url)[0]
    trees = Trees(seed, fs, url, tmp_path, PLAIN, links=False)
    chance, results = trees.chance, set()
    for _ in range(STEPS):
        name = chance.choice(["get", "put", "copy", "mv"] * 3 + ["rm"])
        origin, side = SIDES.get(name, ("cluster", "cluster"))
        endings, options = ["", "", "/"], {"recursive": chance.random() < 0.8}
        if is_copy := name not in ("mv", "rm"):  # row "mv and rm"
            endings.append(f"/{chance.choice(PATTERNS)}")
            options["maxdepth"] = chance.choice([None, None, None, 1, 2])
        source, model_source = trees.pick(origin, endings)
        if is_copy and chance.random() < 0.2:
            source, model_source = map(
                list, zip((source, model_source), trees.pick(origin, endings), strict=True)
            )
        target, model = trees.pick(side, ["", "", "/", "/new", "/new/", "/no/new"])
        if name == "mv" and differs_in_mv(model_source.rstrip("/"), model):
            continue
        if name == "copy" and copies_onto_itself(model_source, model, options):
            continue  # row "into itself"
        count = 1 if name == "rm" else 2
        expected = outcome(getattr(LOCAL, name), *(model_source, model)[:count], **options)
        step = (name, source, target, options)
        assert outcome(getattr(tide, name), *(source, target)[:count], **options) == expected, (
            ascii(step)
        )
        trees.compare(side, step)
        results.add(expected)
    assert "done" in results
    for pattern in (*PATTERNS, "*/", "**/"):
        found = [one.removeprefix(f"{root}/top") for one in tide.glob(f"{url}/top/{pattern}")]
        top = trees.models["cluster"]
        assert sorted(top + one.translate(PLAIN) for one in found) == LOCAL.glob(f"{top}/{pattern}")


def differs_in_mv(source, target):
    """The rows "mv and rm" and "into itself"."""
    if os.path.isdir(source) and is_within(target, source):
        return True
    if os.path.isdir(target):
        return os.path.lexists(f"{target}/{os.path.basename(source)}")
    return target.endswith("/") and not os.path.isdir(source)


def copies_onto_itself(source, target, options):
    dry, pairs = fsspec.filesystem("file", skip_instance_cache=True), []
    dry.cp_file = lambda *pair: pairs.append(pair)
    outcome(dry.copy, source, target, **options)
    return any(old == new for old, new in pairs)


def test_a_pattern_with_a_final_slash_removes_only_directories(url, fs):
    fs.mkdir("a1")
    fs.put("a2", b"")
    fsspec.url_to_fs(url)[0].rm(f"{url}/a*/", recursive=True)
    assert fs.listdir() == ["a2"]


@pytest.mark.parametrize("has_acl", [False, True])
def test_a_download_retains_the_acl_of_the_replaced_file(has_acl, url, fs, tmp_path):
    fs.put("file", b"")
    (tmp_path / "file").touch()
    os.setxattr(tmp_path, DEFAULT, acl_for(1))
    if has_acl:
        os.setxattr(tmp_path / "file", ACCESS, acl_for(2))
    before = tree_of(os, tmp_path)
    assert not cp(f"{url}/file", tmp_path)
    assert tree_of(os, tmp_path) == before


@pytest.mark.parametrize("way", ["cp", "fsspec", "transaction"])
def test_holes_remain_holes(way, url, fs, tmp_path):
    size, tide = 256 * MIB + 5, fsspec.url_to_fs(url)[0]
    with (tmp_path / "in").open("wb") as file:
        file.seek(size // 2)
        file.write(b"data")
        file.truncate(size)
    stations = pairwise([f"{tmp_path}/in", f"{url}/a", f"{url}/b", f"{tmp_path}/out"])
    for method, pair in zip((tide.put, tide.copy, tide.get), stations, strict=True):
        with tide.transaction if way == "transaction" else nullcontext():
            assert not (cp if way == "cp" else method)(*pair)
    assert [len(fs.locations(name, holes=False)) for name in "ab"] == [1, 1]
    found = (tmp_path / "out").stat()
    assert (found.st_size, found.st_blocks * 512 < MIB) == (size, True)
    assert LOCAL.cat_file(tmp_path / "out", size // 2 - 1, size // 2 + 5) == b"\0data\0"


@pytest.mark.full
def test_a_move_between_volumes_retains_attributes_and_links(url, root, live):
    live.call("volume", "create", live.directory, "other")
    tide = fsspec.url_to_fs(url)[0]
    whole = tide.connection
    whole.setxattr("/other", DEFAULT, acl_for(1))
    whole.put(f"{root}/plain", b"")
    whole.put(path := f"{root}/file", b"data")
    whole.setxattr(path, ACCESS, acl_for(2))
    whole.setxattr(path, "user.note", b"note")
    whole.utime(path, (5, 5))
    whole.symlink("none", f"{root}/link")
    before = tree_of(whole, root)
    tide.mv(f"{root}/*", "/other")
    assert (tree_of(whole, "/other"), whole.listdir(root)) == (before, [])
    assert whole.stat("/other/file").st_mtime == 5
    assert whole.getxattr("/other/file", "user.note") == b"note"
