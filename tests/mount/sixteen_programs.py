"""The sixteen programs of a research team. Each takes a step for every number on its input, and
then prints the number. The files that it leaves depend only on the number of steps."""

import shlex
import sys
from pathlib import Path
from typing import NamedTuple

PYTHON = shlex.join([sys.executable, "-P", str(Path(__file__).with_name("outage_programs.py"))])
PIP = (
    f"PIP_CONFIG_FILE=/dev/null {shlex.quote(sys.executable)} -m pip --isolated -q --no-cache-dir"
    " --disable-pip-version-check install --no-index --ignore-installed"
)
COMMIT = "seq $n >file$((n % 3)); git add .; git -c user.name=u -c user.email=u@x.org commit -qm $n"
HISTORY = "git fsck --full; git log --format='%s %T'; find . -name '*.lock'"
CHANGE = "mkdir -p src; seq $n 3000 >src/$((n % 4))"
SOURCES = "mkdir src; touch src/0 src/1 src/2 src/3"
MAKEFILE = r"all: 0.o 1.o 2.o 3.o\n\tcat $^ >$@\n%.o: src/%\n\tsort -r $< >$@\n"
NINJA = (
    r"rule sort\n command = sort -r $in >$out\n"
    + "".join(rf"build {number}.o: sort src/{number}\n" for number in range(4))
    + r"build all: sort 0.o 1.o 2.o 3.o\n"
)
AFTER_A_TICK = "sleep 0.02"
"""A local disk gives files of the same clock tick the same mtime, which hides a change."""
ROTATE = r"$PWD/app.log {\n dateext\n dateformat .$n\n rotate 9999\n create\n}\n"
JOB = "mkdir -p out/$0 done; seq $0 $1 999 >out/$0/result.$1; touch done/$0.$1"
COLLEAGUE = "colleague"
"""The name of each file, and the text of each line, that the colleague adds."""


class Program(NamedTuple):
    """Two shell commands: that which works, and that which shows the results."""

    work: str
    show: str


def loop(step, start=":"):
    return f"{start}; while read n; do {{ {step}; }} </dev/null; echo $n; done"


def sums(*conditions):
    return f"find . -type f {' '.join(conditions)} -exec sha256sum {{}} + | sort -k 2"


def lines(files):
    return f"for file in {files}; do echo $file; sed /{COLLEAGUE}/d $file; done"


PROGRAMS = {
    "commit": Program(
        loop(COMMIT, "git init -qb main --template="), f"git status --short; {HISTORY}"
    ),
    "push": Program(
        loop(
            f"{COMMIT}; git push -q ../shared.git main",
            "for how in '--bare shared.git' work; do git init -qb main --template= $how; done;"
            " cd work",
        ),
        f"cd shared.git; {HISTORY}; cd ../work; {HISTORY}",
    ),
    "make": Program(
        loop(
            f"{AFTER_A_TICK}; {CHANGE}; make -s -j2", f"{SOURCES}; printf %b '{MAKEFILE}' >Makefile"
        ),
        sums(),
    ),
    "ninja": Program(
        loop(
            f"{AFTER_A_TICK}; {CHANGE}; ninja --quiet -j2",
            f"{SOURCES}; printf %b '{NINJA}' >build.ninja",
        ),
        sums("! -name .ninja_log"),
    ),
    "pip": Program(
        loop(f"{PIP} --prefix env$n *.whl", f"{PYTHON} write_wheel"),
        "find . | sort; " + sums("-name '*.py'"),
    ),
    "rsync": Program(loop(f"{CHANGE}; rsync -ac --delete src/ copy"), sums()),
    "vim": Program(
        loop("vim -Nes -u NONE -i NONE --cmd 'set backup' -c \"normal o$n\" -c wq text"), sums()
    ),
    "journal": Program(f"{PYTHON} write_sqlite delete", f"{PYTHON} show_sqlite"),
    "wal": Program(f"{PYTHON} write_sqlite", f"{PYTHON} show_sqlite"),
    "h5py": Program(f"{PYTHON} write_hdf5", f"{PYTHON} show_hdf5"),
    "memmap": Program(f"{PYTHON} write_memmap", sums()),
    "jobs": Program(
        loop(f"seq 3 | xargs -P3 -n1 sh -ec '{JOB}' $n; echo $n >>log"),
        f"{sums(f'! -name log ! -name {COLLEAGUE}')}; {lines('log')}",
    ),
    "flock": Program(
        f"flock lock sh -ec '{loop('seq $n 999 >new; cp new part$n; mv new last')}'", sums()
    ),
    "logrotate": Program(
        loop(
            f'echo $n >>app.log; printf %b "{ROTATE}" >rules;'
            " [ $((n % 3)) != 0 ] || logrotate -f -s state rules"
        ),
        lines("app.log*"),
    ),
    "checkpoints": Program(f"{PYTHON} write_checkpoints", f"{sums()}; readlink latest"),
    "tar": Program(
        loop(f"{CHANGE}; tar cf all.tar src; rm -rf out; mkdir out; tar xf all.tar -C out"),
        f"tar tf all.tar | sort; {sums('! -name all.tar')}",
    ),
}
