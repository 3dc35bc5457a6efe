"""A repository of Git, Mercurial or Subversion stays usable when an offline laptop and the office
both use it."""

import json
import os
from contextlib import ExitStack

import pytest
from tidefs.tests.capabilities import require
from tidefs.tests.mount.coda_sites import ENVIRONMENT, Sites, running, shell

pytestmark = pytest.mark.mount


@pytest.fixture
def sites(make_cluster, stage):
    return Sites(make_cluster(), stage)


class Git:
    program, control = "git", ".git"
    create = "git init -q --template= -b main ."
    commit = "git add {0}; git commit -qm {0}"
    read = "git status; git log; git diff"
    status = "git status --porcelain"
    check = "git fsck --strict"
    history = "git log --format=%s"
    last_files = "git show --name-only --format="
    merge = (
        "git fetch --no-recurse-submodules {copy} '+refs/*:refs/laptop/*';"
        " git rev-parse --verify laptop/heads/main; git add -A; git stash;"
        " git pull --no-rebase --no-recurse-submodules --no-edit {copy} main && git stash pop"
    )


class Mercurial:
    program, control = "hg", ".hg"
    create = "hg init"
    commit = "hg commit -qAm {0} {0}"
    read = "hg status; hg log; hg diff"
    status = "hg status"
    check = "hg verify"
    history = "hg log -r ::. -T '{desc}\n'"
    last_files = "hg log -r . -T '{files}'"
    merge = "hg shelve -A; hg pull {copy}/..; hg merge; hg commit -m Merge; hg unshelve"


class Subversion:
    """The server is on the local disk, and stays reachable."""

    program, control = "svn", ".svn"
    create = "svnadmin create {server}; svn checkout -q file://{server} ."
    commit = "svn add -q --force {0}; svn commit -q --force-log -m {0} {0}"
    read = "svn status; svn log; svn diff"
    status = "svn status"
    check = "svn cleanup; svn update -q; svn diff -r 1"
    history = "svn log -r HEAD:1 | grep -v '^-\\|^r[0-9]'"
    last_files = "svn log -qv -r HEAD | sed -n 's|^   [AMD] /||p'"
    merge = "svn update --force"


def commit(tool, directory, name):
    with (directory / name).open("a") as file:
        file.write(f"{directory.parent.name}\n")
    shell(directory, tool.commit.format(name))


def begin(tool, directory, stage):
    directory.mkdir()
    shell(directory, tool.create.format(server=stage / f"server-{directory.name}"))
    commit(tool, directory, "base")


def read(tool, directory):
    """After a change of a time, the commands rewrite their caches."""
    os.utime(directory / "base", (1, 1))
    shell(directory, tool.read)


def history(tool, directory):
    lines = shell(directory, tool.history).splitlines()
    return sorted(line for line in lines if line and not line.startswith("Merge"))


def assert_usable(tool, directory, commits):
    assert shell(directory, tool.status) == ""
    shell(directory, tool.check)
    assert history(tool, directory) == sorted(commits)
    commit(tool, directory, "later")
    assert shell(directory, tool.last_files).split() == ["later"]


def conflicts(sites, mount=None):
    listed = sites.cluster.call("conflicts", "list", mount or sites.laptop, "--json").stdout
    return {entry["path"]: entry for entry in json.loads(listed)["conflicts"]}


def resolve(sites, conflict, *words, mount=None, check=True):
    number = str(conflict["number"])
    point = mount or sites.laptop
    return sites.cluster.call("conflicts", "resolve", point, number, *words, check=check)


def save_commits(sites, conflict, *words, mount=None):
    """Run the commands with which a resolution is refused."""
    done = resolve(sites, conflict, *words, mount=mount, check=False)
    refusal, *commands = done.stderr.splitlines()
    assert (done.returncode, "the only copy of commits" in refusal) == (1, True), done.stderr
    for command in commands:
        shell(sites.office.parent, command.replace("ELSEWHERE", "elsewhere"))


@pytest.mark.parametrize(
    "tool",
    [pytest.param(Git, marks=pytest.mark.ci), Mercurial, Subversion],
    ids=lambda tool: tool.program,
)
def test_a_repository_stays_usable(sites, stage, tool):
    require(programs=[tool.program])
    laptop, office = sites.laptop, sites.office
    for name in ("ours", "theirs", "both"):
        begin(tool, office / name, stage)
    sites.leave()
    commit(tool, laptop / "ours", "laptop")
    read(tool, office / "ours")
    shell(laptop / "theirs", tool.read)
    commit(tool, office / "theirs", "office")
    commit(tool, laptop / "both", "laptop")
    commit(tool, office / "both", "office")
    assert sites.come_back() == [f"/both/{tool.control}"]
    assert_usable(tool, office / "ours", ["base", "laptop"])
    assert_usable(tool, laptop / "theirs", ["base", "office"])
    (conflict,) = conflicts(sites).values()
    assert shell(office / "both", tool.status).split()[1:] == ["laptop"], "the copy is not shown"
    shell(laptop / "both", tool.merge.format(copy=f"{laptop}{conflict['ours']}"))
    assert "--force" in resolve(sites, conflict, "local", check=False).stderr
    resolve(sites, conflict, "remote")
    assert not list((office / "both" / tool.control).glob("*conflict*"))
    assert_usable(tool, laptop / "both", ["base", "laptop", "office"])


@pytest.mark.parametrize(
    ("tool", "unstage", "cache"),
    [(Git, "git rm -q --cached base", "index"), (Mercurial, "hg forget base", "dirstate")],
    ids=["git", "hg"],
)
def test_the_trash_has_what_an_offline_commit_has_unstaged(sites, stage, tool, unstage, cache):
    require(programs=[tool.program])
    begin(tool, office := sites.office / "r", stage)
    sites.leave()
    commit(tool, sites.laptop / "r", "laptop")
    shell(office, unstage)
    staged = (path := office / tool.control / cache).read_bytes()
    assert sites.come_back() == []
    assert path.read_bytes() != staged
    (replaced,) = sorted((sites.office / ".trash").glob(f"*/r/{tool.control}/{cache}"))[-1:]
    assert replaced.read_bytes() == staged
    assert str(replaced) in sites.cluster.call("trash", "list", path).stdout


def test_a_resolution_deletes_no_work_that_the_recipe_has_missed(sites, stage):
    require(programs=["git"])
    laptop, office = sites.laptop / "r", sites.office / "r"
    add = f"git -c protocol.file.allow=always submodule -q add {stage}/library"
    begin(Git, stage / "library", stage)
    begin(Git, office, stage)
    shell(office, f"{add} old; git commit -qm old")
    sites.leave()
    commit(Git, office, "office")
    shell(laptop, f"{add} new; git worktree add -q --detach ../tree")
    shell(laptop, "for n in 1 2; do echo $n >>base; git stash -q; done")
    for directory in (laptop / "old", laptop / "new", sites.laptop / "tree"):
        commit(Git, directory, "work")
    shell(
        laptop,
        "git commit -qam laptop; mkdir -p .git/lfs/objects/ab; echo 1 >.git/lfs/objects/ab/c",
    )
    wanted = {
        (place, shell(laptop, f"git -C {source} rev-parse {name}").strip())
        for place, source, name in [
            (".", ".", "stash@{1}"),
            (".", "../tree", "HEAD"),
            ("old", "old", "HEAD"),
            ("new", "new", "HEAD"),
        ]
    }
    assert sites.come_back() == ["/r/.git"]
    (conflict,) = conflicts(sites).values()
    copy = f"{sites.laptop}{conflict['ours']}"
    shell(laptop, f"git fetch -q --no-recurse-submodules {copy} '+refs/*:refs/laptop/*'")
    save_commits(sites, conflict, "remote", "--force")
    resolve(sites, conflict, "remote")
    assert not list((office / ".git").glob("*conflict*"))
    for place, wanted_commit in wanted:
        shell(office / place, f"git gc -q --prune=now; git show -q {wanted_commit}")
    assert (office / ".git/lfs/objects/ab/c").read_text() == "1\n"


@pytest.mark.parametrize("tool", [Git, Mercurial], ids=lambda tool: tool.program)
def test_neither_version_is_deleted_with_its_commits(sites, stage, tool):
    require(programs=[tool.program])
    shelve = "echo more >>base; " + ("git stash" if tool is Git else "hg shelve")
    for choice in ("local", "remote"):
        begin(tool, sites.office / choice, stage)
    sites.leave()
    for point in (sites.laptop, sites.office):
        for choice in ("local", "remote"):
            commit(tool, point / choice, point.name)
            shell(point / choice, shelve)
    (sites.office / "nested").write_text("a file")
    (sites.laptop / "nested").mkdir()
    begin(tool, sites.laptop / "nested/r", stage)
    sites.come_back()
    listed = conflicts(sites)
    for choice in ("local", "remote"):
        save_commits(sites, listed[f"/{choice}/{tool.control}"], choice, "--force")
        resolve(sites, listed[f"/{choice}/{tool.control}"], choice, "--force")
        everything = "git log --all" if tool is Git else "hg log; hg shelve --list"
        said = shell(sites.office / choice, everything)
        assert ("laptop" in said, "office" in said) == (True, True), said
        assert said.count("WIP on" if tool is Git else "changes to:") == 2, said
    save_commits(sites, listed["/nested"], "remote")
    resolve(sites, listed["/nested"], "remote", "--force")


@pytest.mark.parametrize("choice", ["local", "remote"])
def test_the_conflict_of_a_single_reference_loses_no_commit(sites, stage, choice):
    """The root of a volume merges file by file."""
    require(programs=["git"])
    sites.cluster.call("volume", "create", sites.cluster.directory, "bare")
    begin(Git, stage / "work", stage)
    shell(stage, f"git clone -q --bare --template= --no-local work {sites.office}/bare")
    sites.leave()
    for point in (sites.laptop, sites.office):
        shell(stage, f"git clone -q --no-local {point}/bare of-{point.name}")
        commit(Git, stage / f"of-{point.name}", point.name)
        shell(stage / f"of-{point.name}", "git push -q")
    assert sites.come_back() == ["/bare/refs/heads/main"]
    (conflict,) = conflicts(sites).values()
    save_commits(sites, conflict, choice)
    resolve(sites, conflict, choice)
    kept = shell(sites.office / "bare", "git log --all --format=%s")
    assert sorted(kept.split()) == ["base", "laptop", "office"]


def test_git_on_a_weak_link_and_on_the_next_trip(sites, stage):
    require(programs=["git"])
    laptop, office = sites.laptop / "r", sites.office / "r"
    begin(Git, office, stage)
    sites.leave()
    commit(Git, laptop, "laptop")
    commit(Git, office, "office")
    sites.cluster.call("disconnect", "--weak", sites.laptop)
    commit(Git, laptop, "weak")
    assert sites.come_back() == ["/r/.git"]
    assert not list(office.rglob("*.lock"))
    conflict = conflicts(sites)["/r/.git"]
    sites.leave()
    shell(laptop, Git.merge.format(copy=f"{sites.laptop}{conflict['ours']}"))
    resolve(sites, conflict, "remote")
    read(Git, office)
    assert sites.come_back() == []
    assert not list(office.rglob("*conflict*"))
    assert_usable(Git, office, ["base", "laptop", "office", "weak"])


def test_subversion_updates_on_both_sides(sites, stage):
    """An update moves files from the control directory into the working tree."""
    require(programs=["svn"])
    begin(Subversion, sites.office / "r", stage)
    shell(stage, f"svn checkout -q file://{stage}/server-r elsewhere")
    sites.leave()
    commit(Subversion, stage / "elsewhere", "base")
    commit(Subversion, stage / "elsewhere", "new")
    shell(sites.laptop / "r", "svn update")
    commit(Subversion, sites.office / "r", "office")
    assert sites.come_back() == ["/r/.svn"]
    assert (sites.office / "r/base").read_text() == (stage / "elsewhere/base").read_text()
    shell(sites.laptop / "r", Subversion.merge)
    resolve(sites, conflicts(sites)["/r/.svn"], "remote")
    assert_usable(Subversion, sites.office / "r", ["base", "base", "new", "office"])


def assert_has(copy, stage, commits):
    """The copy is a complete repository. Return a clone of it."""
    clone = stage / f"clone-{len(list(stage.glob('clone-*')))}"
    shell(stage, f"git --git-dir={copy} fsck --strict; git clone -q --no-local {copy} {clone}")
    assert history(Git, clone) == sorted(commits), copy
    return clone


@pytest.mark.parametrize("starts_packed", [False, True])
def test_git_gc_loses_no_commit(sites, stage, starts_packed):
    """Each side commits to the same branch, and may then pack the references and objects."""
    require(programs=["git"])
    packers = {"none": (), "laptop": ("laptop",), "office": ("office",)}
    packers |= {"both": ("laptop", "office"), "open": ()}
    for name in packers:
        begin(Git, sites.office / name, stage)
        if starts_packed:
            shell(sites.office / name, "git gc -q")
    sites.leave()
    with ExitStack() as stack:
        for name, packing in packers.items():
            for who in ("laptop", "office"):
                directory = getattr(sites, who) / name
                commit(Git, directory, who)
                shell(directory, f"git tag of-{who} HEAD~" + "; git gc -q" * (who in packing))
        waits = {**ENVIRONMENT, "GIT_EDITOR": "echo; cat; false"}
        (sites.laptop / "open" / "laptop").write_text("more\n")
        stack.enter_context(running(["git", "commit", "-a"], sites.laptop / "open", env=waits))
        sites.come_back()
    assert sorted(sites.come_back()) == sorted(f"/{name}/.git" for name in packers)
    listed = conflicts(sites)
    sites.cluster.call("umount", sites.laptop)
    for name in packers:
        shell(sites.office / name, "git gc -q --prune=now")
        copy = f"{sites.office}{listed[f'/{name}/.git']['ours']}"
        for who, control in ("office", sites.office / name / ".git"), ("laptop", copy):
            assert shell(assert_has(control, stage, ["base", who]), "git tag") == f"of-{who}\n"


def test_git_packed_by_one_side_and_changed_by_the_other(sites, stage):
    require(programs=["git"])
    for name in ("laptop", "office"):
        begin(Git, sites.office / name, stage)
    sites.leave()
    for name, other in (("laptop", sites.office), ("office", sites.laptop)):
        commit(Git, getattr(sites, name) / name, name)
        shell(other / name, "git gc -q")
    assert sorted(sites.come_back()) == ["/laptop/.git", "/office/.git"]
    listed = conflicts(sites)
    resolve(sites, listed["/laptop/.git"], "local")
    resolve(sites, listed["/office/.git"], "remote")
    for name in ("laptop", "office"):
        assert not list((sites.office / name).rglob("*conflict*"))
        assert_usable(Git, sites.office / name, ["base", name])


def test_a_bare_repository_on_two_laptops_of_one_name(sites, stage):
    """The choice of one local version retains the conflict copy of the other laptop."""
    require(programs=["git"])
    second = sites.cluster.mount("second", "--mode", "coda", "-o", f"cache_dir={stage}/other")
    begin(Git, stage / "work", stage)
    shell(stage, f"git clone -q --bare --template= --no-local work {sites.office}/r.git")
    sites.leave()
    sites.leave(second)
    for point in (sites.laptop, second, sites.office):
        shell(stage, f"git clone -q --no-local {point}/r.git of-{point.name}")
        commit(Git, stage / f"of-{point.name}", point.name)
        shell(stage / f"of-{point.name}", f"git push -q; git -C {point}/r.git gc -q")
    assert sites.come_back() == ["/r.git"]
    sites.cluster.call("reconnect", second)
    assert_has(sites.office / "r.git", stage, ["base", "office"])
    save_commits(sites, conflicts(sites)["/r.git"], "local")
    resolve(sites, conflicts(sites)["/r.git"], "local", "--force")
    assert_has(sites.office / "r.git", stage, ["base", "laptop"])
    (conflict,) = conflicts(sites, second).values()
    assert_has(f"{sites.office}{conflict['ours']}", stage, ["base", "second"])
    save_commits(sites, conflict, "remote", "--force", mount=second)
    resolve(sites, conflict, "remote", "--force", mount=second)
    assert not list(sites.office.rglob("*conflict*"))
