"""A working day with a laptop: its files are hoarded, changed offline and reintegrated.

The two machines are network namespaces, operated only through `tidefs` commands. The same work is
done in a local directory, and both trees must be equal at the end.
"""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from tidefs.tests.live_cluster import clients
from tidefs.tests.mount.workday import FIXED, machines

__all__ = ["machines"]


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
