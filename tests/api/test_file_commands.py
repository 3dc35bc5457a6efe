"""``tidefs ls``, ``cat`` and ``cp`` against a real cluster."""

import json
import os
import pty
import select
import signal
import socket
import stat
import subprocess
from contextlib import suppress
from typing import NamedTuple

import pytest
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import TIDEFS

pytestmark = pytest.mark.smoke

LARGE = bytes(range(251)) * 10_000
ODD = ["-r", "a #?%20*", "end ", "line\nbreak\x1b[2J", "\udcff"]


class Result(NamedTuple):
    out: bytes
    err: str


@pytest.fixture
def run(capfdbinary, tmp_path, monkeypatch):
    """Run a command in this process, in an empty directory, and check its exit code."""
    monkeypatch.chdir(tmp_path)

    def run_one(*words, code=Exit.OK):
        with pytest.raises(SystemExit) as ended:
            tidefs.main([str(word) for word in words])
        out, err = capfdbinary.readouterr()
        assert ended.value.code == code, err
        return Result(out, err.decode())

    return run_one


def tree_of(top):
    return {
        str(path.relative_to(top)): (
            path.lstat().st_mode,
            os.readlink(path) if path.is_symlink() else path.is_file() and path.read_bytes(),
        )
        for path in top.rglob("*")
    }


def test_a_tree_survives_the_way_in_across_and_out(run, url, tmp_path):
    top = tmp_path / "tree"
    (top / "closed/empty").mkdir(parents=True)
    for name in ODD:
        (top / name).write_bytes(os.fsencode(name))
    (top / "closed/large").write_bytes(LARGE)
    (top / "closed/large").chmod(0o700)
    (top / "closed").chmod(0o550)
    (top / "loop").symlink_to(".")
    (top / "dangling").symlink_to("/no/such/file")
    said = run("cp", "-r", "tree", url).err
    assert said == f"copied 6 files (2.4 MiB), 3 directories, 2 symbolic links to {url}\n"
    run("cp", "-r", f"{url}/tree", f"{url}/copy")
    assert run("cp", "-rq", f"{url}/copy/", "back") == (b"", "")
    assert tree_of(tmp_path / "back") == tree_of(top)
    assert "skipped 8 existing files" in run("cp", "-rn", "tree/.", f"{url}/copy").err


def test_ls(run, url, fs, live, root):
    for name in reversed(ODD):
        fs.put(name, b"data", permissions=0o640)
    fs.mkdir("empty")
    fs.symlink("empty", "to")
    names = sorted(map(os.fsencode, [*ODD, "empty", "to"]))
    assert run("ls", url).out == b"\n".join(names) + b"\n"
    assert run("ls", "--cluster", live.directory, f"{root}/to").out == b""
    lines = run("ls", "-l", url).out.decode().splitlines()
    assert [line.split("  ")[-1] for line in lines] == [
        "-r",
        "a #?%20*",
        "empty",
        "end ",
        r"line\nbreak\x1b[2J",
        "to -> empty",
        r"\xff",
    ]
    assert lines[0].startswith("-rw-r-----  1")
    out, err = run("ls", "--json", f"{url}/-r", f"{url}/none", f"{url}/to", code=Exit.PARTIAL)
    assert err == f"tidefs: {url}/none: No such file or directory\n"
    file, link = json.loads(out)["entries"]
    assert (file["path"], file["size_bytes"], file["mode"]) == (f"{root}/-r", 4, "0640")
    assert (link["type"], link["target"]) == ("symlink", "empty")


def test_cat(run, url, fs):
    fs.put("large", LARGE)
    fs.symlink("large", "link")
    out, err = run("cat", f"{url}/large", url, f"{url}/link", code=Exit.PARTIAL)
    assert (out, err) == (LARGE * 2, f"tidefs: {url}: Is a directory\n")


def test_nothing_is_copied_onto_or_into_itself(run, url, fs, live, root):
    fs.makedirs("tree/below")
    fs.put("tree/file", b"data")
    fs.link("tree/file", "hard")
    fs.symlink("tree/below", "link")
    other = ("--cluster", live.directory)
    for target in (f"{url}/tree", f"{url}/hard", f"tidefs://{root}/link/../file"):
        assert "the same file" in run("cp", *other, f"{url}/tree/file", target, code=1).err
    for target in (f"{url}/tree", f"{url}/tree/new", f"tidefs://{root}/link"):
        assert "into itself" in run("cp", "-r", *other, f"{url}/tree", target, code=1).err
    assert (fs.listdir("tree"), fs.listdir("tree/below")) == (["below", "file"], [])


@pytest.mark.mount
@pytest.mark.full
def test_a_directory_is_not_copied_into_itself_through_a_mount(run, url, fs, live, root):
    fs.makedirs("tree/below")
    point = live.mount()
    try:
        paths = [f"{point}{root}/tree", f"{url}/tree"]
        for source, target in (paths, paths[::-1]):
            assert "into itself" in run("cp", "-r", source, f"{target}/below", code=1).err
    finally:
        live.umount(point)


def test_only_the_link_that_is_the_destination_is_followed(run, url, fs, tmp_path):
    fs.makedirs("tree/directory")
    fs.put("tree/file", b"new")
    fs.put("tree/directory/file", b"new")
    (tmp_path / "outside").mkdir()
    victim = tmp_path / "outside/file"
    victim.write_bytes(b"old")
    victim.chmod(0o604)
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree/file").symlink_to(victim)
    (tmp_path / "tree/directory").symlink_to(victim.parent)
    assert "not a directory" in run("cp", "-r", f"{url}/tree", ".", code=Exit.PARTIAL).err
    assert (victim.read_bytes(), (tmp_path / "tree/file").read_bytes()) == (b"old", b"new")
    (tmp_path / "link").symlink_to(victim)
    run("cp", f"{url}/tree/file", "link")
    assert (victim.read_bytes(), stat.S_IMODE(victim.stat().st_mode)) == (b"new", 0o604)


def test_a_pipe_is_neither_replaced_nor_read_in_a_tree(run, url, fs, tmp_path):
    fs.put("file", b"data")
    os.mkfifo("pipe")
    with open(os.open("pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        run("cp", f"{url}/file", "pipe")
        assert reader.read() == b"data"
    assert "pipe or socket" in run("cp", "-r", ".", url, code=Exit.PARTIAL).err


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("ls /path", Exit.USAGE, "--cluster"),
        ("ls tidefs:///path", Exit.USAGE, "--cluster"),
        ("cat tidefs://localhost/path", Exit.USAGE, "host:port"),
        ("ls --cluster ./none /", Exit.FOREIGN, "no cluster"),
        ("ls --volume none URL", Exit.FAILURE, "no such volume"),
        ("ls URL/" + "n" * 256, Exit.FAILURE, "too long"),
        ("cp a b", Exit.USAGE, "both local"),
        ("cp URL/file tidefs:/localhost:1/a", Exit.USAGE, "not a URL"),
        ("cp URL/file -", Exit.USAGE, "tidefs cat"),
        ("cp URL a", Exit.FAILURE, "give -r"),
        ("cp none URL", Exit.FAILURE, "none: No such file"),
        ("cp URL/file none/a", Exit.FAILURE, "none/a: No such file"),
        ("cp URL/file none/", Exit.FAILURE, "none/ is not a directory"),
        ("cp URL/file URL/file a", Exit.FAILURE, "several sources"),
        ("cp -q URL/file URL/./file .", Exit.PARTIAL, "another source"),
    ],
)
def test_a_mistake_gives_one_line(words, code, message, run, url, fs):
    fs.put("file", b"data")
    (line,) = run(*words.replace("URL", url).split(), code=code).err.splitlines()
    assert message in line
    assert os.listdir() == ["file"] * (code == Exit.PARTIAL)


def test_a_failed_download_leaves_the_old_file(url, fs, tmp_path):
    fs.put("file", LARGE)
    (tmp_path / "file").write_bytes(b"old")
    limited = ["prlimit", "--fsize=1500000", *TIDEFS, "cp", f"{url}/file", tmp_path]
    done = subprocess.run(limited, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, f"tidefs: {tmp_path}/file: File too large\n")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"old"]


@pytest.mark.full
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_upload_shows_progress_and_an_interruption_leaves_the_old_file(number, url, fs):
    fs.put("file", b"old")
    screen, terminal = pty.openpty()
    command = [*TIDEFS, "cp", "-", f"{url}/file"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=terminal) as copy:
        os.close(terminal)
        while not select.select([screen], [], [], 0.2)[0]:
            copy.stdin.write(LARGE)
            copy.stdin.flush()
        copy.send_signal(number)
        assert copy.wait() == Exit.INTERRUPTED
    shown = b""
    with open(screen, "rb", 0) as reader, suppress(OSError):  # EIO: the other end is closed
        while piece := reader.read(4096):
            shown += piece
    assert b"B/s" in shown
    assert shown.endswith(b"\r\x1b[Ktidefs: interrupted\r\n")
    assert (fs.listdir(), fs.read_bytes("file")) == (["file"], b"old")


@pytest.mark.full
def test_a_closed_pipe_is_silent_and_a_full_disk_is_not(url, fs):
    fs.put("file", LARGE)
    command = [*TIDEFS, "cat", f"{url}/file"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as cat:
        assert cat.stdout.read(9) == LARGE[:9]
        cat.stdout.close()
        assert (cat.stderr.read(), cat.wait()) == (b"", Exit.FAILURE)
    with open("/dev/full", "wb") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, check=False)
    assert done.stderr == b"tidefs: standard output: No space left on device\n"
    assert done.returncode == Exit.MISSING_PREREQUISITE


@pytest.mark.full
def test_an_unreachable_cluster(run):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        assert address in run("ls", f"tidefs://{address}/", code=Exit.UNREACHABLE).err
