"""After real conflicts, each step of the salvage guide and each remedy works on the same mount."""

import re
import shlex
import subprocess
import sys

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.mount.colleagues import open_colleagues
from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.waiting import wait_until

pytestmark = [
    pytest.mark.mount,
    pytest.mark.slow,
    pytest.mark.requires("root", "networks", "tun"),
]

GUIDE = (ROOT / "docs/recipes/salvage.md").read_text()
NOTIFY = """-oon_conflict=sh -c 'printf "%s\\n" "$@" >>$XDG_RUNTIME_DIR/notified' notify"""
LAPTOP = """
import json, os, sys
from pathlib import Path

def overwrite(name, offset, data):
    with open(name, "r+b") as file:
        file.seek(offset)
        file.write(data)

def append(name, data):
    with open(name, "ab") as file:
        file.write(data)

def has_write_lease(name):
    return json.loads(os.getxattr(name, "user.tidefs.why"))["attributes"]["exclusive"]

def lose():
    Path("drafts/report").write_text("precious")
    append("app.log", b"a" * 104)
    overwrite("table", 100, b"t" * 10)
    os.remove("stays")

def merge():
    os.mkdir("out")
    Path("out/ours").write_text("ours")

def diverge():
    Path("notes").write_text("ours")
    Path("private/secret").write_text("secret")

os.chdir("files")
os.mkdir("drafts")
os.mkdir("private", 0o700)
leased = 0
while leased < 2:  # repeated changes earn the write leases; one whole round must have had them
    for name in ("app.log", "table", "stays", "notes", "drafts/old", "private/old"):
        Path(name).write_bytes(b"o" * 4096)
    os.remove("drafts/old")
    os.fsync(os.open("notes", os.O_RDONLY))
    for name in (".", "drafts", "private"):
        os.listdir(name)
    needed = ".", "drafts", "private", "app.log", "table", "stays", "notes"
    leased = leased + 1 if all(map(has_write_lease, needed)) else 0
print(flush=True)
input()
for scene in sys.argv[1:]:
    globals()[scene]()
"""
COLLEAGUE = {
    "lose": "rmdir drafts; rm app.log; echo rotated >app.log; echo more | tee -a table stays",
    "merge": "mkdir -p out; echo theirs >out/theirs",
    "diverge": "echo theirs >notes; chmod 755 private",
}


def shell(machine, script):
    """Run a script with ``~`` as the directory of the machine, and return its output."""
    tidefs = f'tidefs() {{ {shlex.quote(sys.executable)} -m tidefs.deploy "$@"; }}'
    return machine.user("bash", "-ec", f"HOME=$PWD; {tidefs}; {script}").stdout


def conflict(pair, *scenes):
    """Both machines play the scenes while the laptop is cut off. The office mounts only then,
    because a laptop with a rival would not buffer its mkdir."""
    pair.office.tidefs("umount", "files")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with pair.laptop.start(sys.executable, "-c", LAPTOP, *scenes, **pipes) as program:
        program.stdout.readline()
        pair.link.set(is_up=False)
        try:
            program.communicate(b"\n", timeout=60)
            pair.office.tidefs("mount", "fs", "files")
            shell(pair.office, "; ".join(["cd files", *map(COLLEAGUE.get, scenes), "sync ."]))
        finally:
            pair.link.set(is_up=True)
    assert program.returncode == 0
    shell(pair.laptop, "mkdir files/back; sync files/back")


def recorded(pair):
    top = f"{pair.laptop.directory}/files/"
    return {(change["outcome"], change["path"].removeprefix(top)) for change in pair.record()}


def wait_until_notified(pair):
    notified, paths = pair.laptop.directory / "run/notified", {one["path"] for one in pair.record()}
    wait_until(lambda: notified.exists() and paths == set(notified.read_text().splitlines()))


def test_the_guide_works_on_the_same_mount():
    with open_colleagues(NOTIFY) as pair:
        laptop, top = pair.laptop, f"{pair.laptop.directory}/files"
        nothing = laptop.tidefs("salvage", "files", "rescued", check=False)
        assert "files has no lost changes" in nothing.stderr
        conflict(pair, "lose", "merge", "diverge")
        (copy,) = shell(laptop, "cd files; ls -d *conflict*").splitlines()
        expected = {
            *(("lost", name) for name in ("drafts/report", "app.log", "table", "stays")),
            ("merged", "out"),
            ("copied", copy),
            ("restricted", "private/secret"),
        }
        assert recorded(pair) == expected
        status = laptop.tidefs("status", pair.source).stdout
        assert all(f"{top}/{name}" in status for _, name in expected), status
        wait_until_notified(pair)
        laptop.tidefs("mount", pair.source, "files", "--takeover")

        *steps, discard = re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL)
        listing, *_ = (shell(laptop, step) for step in steps)
        assert not re.search(r"inode|device|chunk", listing), listing
        changes = (laptop.directory / "rescued/changes.txt").read_text()
        assert all(text in changes for text in re.findall(r'listed as "(.*?)"', GUIDE)), changes
        assert shell(laptop, f"cd files; cat notes '{copy}' out/*") == "theirs\noursourstheirs\n"
        shell(laptop, f"cd files; mv '{copy}' notes; rm stays; chmod 644 private/secret")
        shell(laptop, f"{discard.strip()} --yes; sync files files/app.log files/table")

        assert "salvage" not in laptop.tidefs("status", pair.source).stdout
        for words in (("umount", "files"), ("mount", pair.source, "files")):
            done = laptop.tidefs(*words)
            assert not re.search("lost|salvage", done.stdout + done.stderr)
        assert shell(pair.office, "cd files; cat drafts/report app.log table notes") == (
            f"preciousrotated\n{'a' * 104}{'o' * 100}{'t' * 10}{'o' * 3986}more\nours"
        )


def test_the_unmount_names_a_loss_and_its_remedy_until_it_is_discarded():
    with open_colleagues() as pair:
        conflict(pair, "lose")
        done = pair.laptop.tidefs("umount", "files", check=False)
        error = done.stderr.splitlines()[-1]
        assert (done.returncode, "/files/table" in error) == (Exit.FAILURE, True), done.stderr
        assert not re.search(r"inode|device|chunk", error)
        assert "remedy: export" in shell(pair.laptop, re.search(r"`(.*?)`", error)[1])
        for command in re.findall(r"`(.*?)`", done.stdout + done.stderr.removesuffix(f"{error}\n")):
            shell(pair.laptop, f"{command} --yes")
        assert (pair.laptop.directory / "DESTINATION/files/drafts/report").read_text() == "precious"
        done = pair.laptop.tidefs("mount", pair.source, "files")
        assert not re.search("lost|salvage", done.stdout + done.stderr)


@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_merges_and_conflict_copies_fail_nothing(mode):
    with open_colleagues("--mode", mode, NOTIFY) as pair:
        conflict(pair, "merge", "diverge")
        wait_until_notified(pair)
        for words in ("status", pair.source), ("umount", "files"), ("mount", pair.source, "files"):
            done = pair.laptop.tidefs(*words)
            assert "1 merged directory" in done.stdout + done.stderr
            assert "lost" not in done.stdout + done.stderr
