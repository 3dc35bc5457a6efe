"""What a lock protects besides the locked file, on real mounts: the next holder sees all earlier
changes, and a former holder makes no further change."""

import fcntl
import os
import signal
import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest
from tidefs.tests.mount.lock_processes import SHORT_LEASE, new_locker  # noqa: F401

pytestmark = pytest.mark.mount

SCRIPT = "echo locked; read line; rm -f victim 2>&- && echo removed || echo refused"
SHELLS = (
    ["flock", "command-lock", "sh", "-c", SCRIPT],
    ["sh", "-c", f"exec 9>shell-lock; flock 9; {SCRIPT}"],
)
CHANGES = (
    "write(b'late', 0, 'journal')",
    "os.ftruncate(files['journal'], 0)",
    "os.posix_fallocate(files['journal'], 0, 1 << 16)",
    "os.open('journal', os.O_WRONLY | os.O_TRUNC)",
    "os.open('new', os.O_WRONLY | os.O_CREAT)",
    "os.chmod('journal', 0)",
    "os.setxattr('journal', 'user.a', b'')",
    "os.unlink('journal')",
    "os.rename('victim', 'journal')",
    "os.link('journal', 'new')",
    "os.symlink('journal', 'new')",
    "os.mkdir('new')",
    "in_thread(lambda: os.unlink('journal'))",
)


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached", "afs"])
def test_a_former_holder_changes_nothing(make_cluster, new_locker, mode):  # noqa: F811
    """The client is replaced both while the locks are held and after they are lost."""
    cluster = make_cluster(session_lease=SHORT_LEASE)
    one, two = cluster.mount("one", "--mode", mode), cluster.mount("two")
    for name in ("journal", "mapped", "victim"):
        (one / name).write_bytes(b"old!")
    holder, successor = new_locker(one / "file"), new_locker(two / "file")
    holder.must(f"os.chdir({str(one)!r})", "open_('journal', 'journal')", "flock('w')")
    holder.must("open_('mapped', 'mapped')", "map_('mapped')")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    shells = [subprocess.Popen(command, cwd=one, **pipes) for command in SHELLS]
    try:
        assert [shell.stdout.readline() for shell in shells] == ["locked\n"] * 2
        cluster.mount("one", "--takeover")
        holder.must("maps['mapped'].write(b'late')")
        os.kill(client := cluster.client_pid(one), signal.SIGSTOP)
        try:
            successor.must("flockw('w')")
            for name in ("command-lock", "shell-lock"):
                subprocess.run(["flock", two / name, "true"], check=True)
            for name in ("journal", "mapped"):
                (two / name).write_bytes(b"next")
        finally:
            os.kill(client, signal.SIGCONT)
        assert holder.ask("os.unlink('journal')") == "! EIO"
        cluster.mount("one", "--takeover")
    finally:
        said = [shell.communicate("\n", timeout=60)[0] for shell in shells]
    assert said == ["refused\n"] * 2
    assert {one: holder.ask(one) for one in CHANGES} == dict.fromkeys(CHANGES, "! EIO")
    assert holder.ask("maps['mapped'].flush()") == "! EIO"
    # Children without the descriptor continue, also with a descriptor of their own.
    assert holder.ask("subprocess.call(['mkdir', 'child'])") == "0"
    assert holder.ask("subprocess.call(['sh', '-c', 'exec 9<file; rmdir child'])") == "0"
    assert holder.ask("close()") == "! EIO"
    holder.must("os.unlink('victim')")
    holder.end()
    assert [(two / name).read_bytes() for name in ("journal", "mapped")] == [b"next"] * 2


@pytest.mark.smoke
def test_idle_holders_add_no_inspections_to_a_write(standing):
    """The client's read calls (proc_pid_io(5)) include those on /proc."""
    here, _ = standing.pair("-o", "inotify=off")
    counters = Path(f"/proc/{standing.cluster.client_pid(here.parent)}/io")

    def reads():
        return int(counters.read_text().partition("syscr:")[2].split()[0])

    with ExitStack() as stack:
        file = stack.enter_context(open(here / "data", "wb", 0))
        costs = []
        for names in range(1), range(1, 40):
            for name in names:
                command = ["flock", here / str(name), "sh", "-c", "echo; read line"]
                holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
                stack.enter_context(holder).stdout.readline()
            before = reads()
            for _ in range(20):
                fcntl.flock(file, fcntl.LOCK_EX)  # the client forgets what it has inspected
                file.write(b"x")
                fcntl.flock(file, fcntl.LOCK_UN)
            costs.append(reads() - before)
    assert costs[1] < 3 * costs[0]


@pytest.mark.parametrize("how", ["lookup", "listing", "creation"])
def test_a_lock_revalidates_the_kernel_in_nfs(standing, how):
    here, there = standing.pair("--mode", "nfs")
    for name in ("grows", "goes", "moves"):
        ((here if how == "creation" else there) / name).touch()
    (here / "lock").touch()  # the reply shows that the directory has changed
    (here / "moves").rename(here / "moved")
    if how == "listing":
        list(here.iterdir())
    assert sizes(here) == {"grows": 0, "goes": 0, "moved": 0}
    with (here / "lock").open() as lock, (there / "lock").open("a") as earlier:
        fcntl.flock(earlier, fcntl.LOCK_EX)
        (there / "grows").write_bytes(b"12")
        (there / "goes").rename(there / "comes")
        (there / "moved").rename(there / "away")
        fcntl.flock(earlier, fcntl.LOCK_UN)
        fcntl.flock(lock, fcntl.LOCK_SH)
        assert sizes(here) == {"grows": 2, "comes": 0}
        assert {one.name for one in here.iterdir()} == {"lock", "grows", "comes", "away"}


def sizes(directory):
    paths = [directory / name for name in ("grows", "goes", "comes", "moved")]
    return {path.name: path.stat().st_size for path in paths if path.exists()}


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached", "afs", "coda"])
def test_a_name_that_is_being_replaced_can_always_be_used(standing, mode):
    here, _ = standing.pair("--mode", mode)
    there = standing.pair("--mode", "uncached")[1].parent / here.name
    program = Path("/bin/true").read_bytes()

    def replace(new, times):
        for _ in range(times):
            new.write_bytes(program)
            new.chmod(0o755)
            new.rename(there / "true")
            new.symlink_to("true")
            new.rename(there / "link")

    replace(there / "new", 1)
    list(here.iterdir())
    writers = [threading.Thread(target=replace, args=(there / name, 20)) for name in "ab"]
    for writer in writers:
        writer.start()
    try:
        while any(writer.is_alive() for writer in writers):
            assert (here / "link").read_bytes() == program
            assert (here / "link").readlink() == Path("true")
            assert (here / "true").stat().st_size == len(program)
            subprocess.run([here / "true"], check=True)
    finally:
        for writer in writers:
            writer.join()
