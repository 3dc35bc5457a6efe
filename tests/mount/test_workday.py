"""A working day with a laptop: its files are hoarded, changed offline and reintegrated.

The two machines are network namespaces, operated only through `tidefs` commands. The same work is
done in a local directory, and both trees must be equal at the end.
"""

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path

import pytest
from tidefs.tests.capabilities import require
from tidefs.tests.conftest import TIDEFS, clients
from tidefs.tests.namespaces import Net

PORT = 7000
FIXED = {
    "GIT_AUTHOR_DATE": "2026-01-01T00:00:00Z",
    "GIT_COMMITTER_DATE": "2026-01-01T00:00:00Z",
    "GIT_AUTHOR_NAME": "somebody",
    "GIT_COMMITTER_NAME": "somebody",
    "GIT_AUTHOR_EMAIL": "somebody@example.org",
    "GIT_COMMITTER_EMAIL": "somebody@example.org",
    "GIT_CONFIG_GLOBAL": "/dev/null",
    "GIT_CONFIG_SYSTEM": "/dev/null",
}
"""Fixed values, so that commits of the same content have the same ids."""

MAKEFILE = """
parts := $(sort $(wildcard *.part))
book: $(parts:.part=.page)
\tcat $^ > $@.new && mv $@.new $@
%.page: %.part
\ttr a-z A-Z < $< > $@
"""
BEGIN = """
git init -q -b main .
for i in $(seq 40); do echo "part $i" > p$i.part; done
mkdir -p notes/old; seq 20000 > notes/numbers; echo old > notes/old/one; echo old > notes/old/two
printf '*.page\\nbook\\n' > .gitignore
git add . && git commit -qm begin
"""
MORNING = """
echo "more" >> p1.part; echo new > p41.part
git add . && git commit -qm "Write on the train"
make -s
git mv notes/old notes/older; git rm -q p7.part; rm -f p7.page
git commit -qm "Tidy up"
ln -s ../p1.part notes/first; ln p2.part notes/second; chmod 700 notes/numbers
mkdir -p a/b/c; echo deep > a/b/c/d; mv a/b/c a/c; rmdir a/b
"""
AFTERNOON = """
git checkout -q -b idea
sed -i s/part/chapter/ p3.part; git commit -qam "Rename a part"
git checkout -q main; echo "last" >> p5.part; git commit -qam "Last words"
git merge -q -m "Merge" idea
make -s
rm -r notes/older; git add -A; git commit -qm "Throw away"
"""


class Machines:
    """A machine with all servers, and a laptop."""

    def __init__(self, directory: Path, net: Net) -> None:
        self.directory = directory
        self.net = net
        self.source = f"{net.address('home')}:{PORT}"
        self.processes: list[subprocess.Popen[bytes]] = []

    def start_servers(self) -> None:
        metaserver, chunkserver = (f"tcp:{self.net.address('home')}:{PORT + n}" for n in (0, 1))
        self._serve("metaserver", f'server = 1\nreplicas = 1\nlisten = ["{metaserver}"]')
        self._serve(
            "chunkserver", f'server = 2\nlisten = ["{chunkserver}"]\nmetaservers = ["{metaserver}"]'
        )

    def _serve(self, role: str, config: str) -> None:
        directory = self.directory / role
        (directory / "data").mkdir(parents=True)
        path = directory / "config.toml"
        path.write_text(
            f'cluster = "workday"\nhost = "home"\ndata = "{directory}/data"\n{config}\n'
        )
        if role == "metaserver":
            subprocess.run([*TIDEFS, role, "--config", path, "--format"], check=True)
        with (directory / "log").open("wb") as log:
            command = self.net.inside("home", *TIDEFS, role, "--config", path)
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def tidefs(self, machine: str, *arguments: object, check: bool = True) -> str:
        """Run ``tidefs`` on a machine; return its output."""
        done = subprocess.run(
            self.net.inside(machine, *TIDEFS, *map(str, arguments)),
            env={**os.environ, "XDG_CACHE_HOME": str(self.directory / "cache")},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0 or not check, done.stdout + done.stderr
        return done.stdout

    def mount(self, machine: str, *options: str) -> Path:
        point = self.directory / machine
        point.mkdir(exist_ok=True)
        self.tidefs(machine, "mount", self.source, point, *options)
        return point

    def state(self) -> str:
        """The connection of the laptop's mount."""
        told = json.loads(self.tidefs("laptop", "stats", self.directory / "laptop", "--json"))
        return str(told["connection"]["state"])

    def close(self) -> None:
        """Unmount everything and kill the servers."""
        for machine in ("laptop", "home"):
            self.tidefs(machine, "umount", self.directory / machine, check=False)
        for process in self.processes:
            process.kill()
            process.wait()


@pytest.fixture
def machines(tmp_path):
    require(programs=["git"])
    with Net(["home", "laptop"]) as net:
        found = Machines(tmp_path, net)
        with contextlib.closing(found):
            found.start_servers()
            yield found


def work(directory: Path, script: str) -> None:
    """Run a script in a directory, with a fixed git environment."""
    subprocess.run(
        ["sh", "-ec", script], cwd=directory, env={**os.environ, **FIXED}, check=True, timeout=300
    )


def contents(directory: Path) -> dict[str, object]:
    """Return the contents of a tree, except the git index, which contains inode numbers."""
    found: dict[str, object] = {}
    for path in sorted(directory.rglob("*")):
        name, stat = str(path.relative_to(directory)), path.lstat()
        if name == ".git/index":
            continue
        if path.is_symlink():
            found[name] = os.readlink(path)
        elif path.is_dir():
            found[name] = oct(stat.st_mode), "directory"
        else:
            found[name] = oct(stat.st_mode), stat.st_nlink, path.read_bytes()
    return found


@pytest.mark.mount
@pytest.mark.slow
def test_a_working_day(machines, tmp_path, wait_until):
    model = tmp_path / "model"
    model.mkdir()
    home = machines.mount("home")
    (home / "book").mkdir()
    for directory in (model, home / "book"):
        (directory / "Makefile").write_text(MAKEFILE)
        work(directory, BEGIN)

    laptop = machines.mount("laptop", "--mode", "coda")
    machines.tidefs("laptop", "hoard", "add", laptop / "book", "--recursive")
    machines.tidefs("laptop", "hoard", "walk", laptop)

    machines.net.cut("home", "laptop")
    wait_until(lambda: machines.state() == "disconnected")
    for directory in (model, laptop / "book"):
        work(directory, MORNING)
    (client,) = [
        pid for pid in clients(tmp_path) if str(laptop) in Path(f"/proc/{pid}/cmdline").read_text()
    ]
    os.kill(client, signal.SIGKILL)
    assert machines.mount("laptop", "--mode", "coda") == laptop
    assert machines.state() == "disconnected"
    for directory in (model, laptop / "book"):
        work(directory, AFTERNOON)
    assert contents(laptop / "book") == contents(model)

    machines.net.heal("home", "laptop")
    machines.tidefs("laptop", "reconnect", laptop)
    assert machines.state() == "connected"
    for point in (home, laptop):
        assert contents(point / "book") == contents(model)
        checked = subprocess.run(
            ["git", "fsck", "--strict"],
            cwd=point / "book",
            env={**os.environ, **FIXED},
            capture_output=True,
            text=True,
            check=True,
        )
        assert "error" not in checked.stdout + checked.stderr
        work(point / "book", "git status --porcelain > ../status; test ! -s ../status")
