"""Kernel requests, round trips and Python calls for work on a source tree.

    python tests/bench/counts.py [--tar FILE] [--entries 500] [--only untar,rm-warm] [--profile 20]
    python tests/bench/counts.py --against OTHER_TREE
    python tests/bench/counts.py --against OTHER_TREE --latency 20 --entries 1500

Starts its own cluster (one metaserver, one chunkserver); needs root. Root unpacks the tree, which
belongs to another user. "cold" is a new mount, "warm" the next pass, and "idle" a pass after
--idle seconds. `read-owner` and `read-snapshot` are idle passes too.

The counts include the write-back, which one sync(1) of the mount point forces after the workload.
Calls are those of Python functions in the client, as cProfile counts them: each resumption of a
generator or coroutine is a call. Calls of C functions are listed separately. An opcode has the
calls until its request is answered or has to wait; "background" has the other calls of the main
thread, without the polling between requests. cProfile slows the client, so the kernel's caches
expire more often during a pass; --no-calls avoids that.

--latency times the cold read through a relay instead, without direct reads of chunk files.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from tidefs.client.modes import MODES
from tidefs.tests.bench.archive import library_archive
from tidefs.tests.bench.counts_site import Cost, Mount, Site
from tidefs.tests.bench.counts_tree import OWNER, TOP, Tree
from tidefs.tests.bench.measuring import median
from tidefs.tests.campaign.steps import CampaignError, run

OUR_TREE = Path(__file__).resolve().parents[2]
READS = ("read-cold", "read-warm", "read-idle")
GITS = ("git-cold", "git-warm", "git-idle")
WORKLOADS = ("untar", *READS, "read-owner", "read-snapshot", *GITS, "rm-cold", "rm-warm")
TOTALS = {
    "requests": "kernel requests",
    "round_trips": "round trips",
    "calls": "Python calls",
    "c_calls": "C calls",
}

Costs = Iterator[tuple[str, Cost]]
Summary = dict[str, Any]
write = sys.stdout.write


class Workloads:
    """The workloads on one site."""

    def __init__(self, site: Site, tree: Tree, options: argparse.Namespace) -> None:
        self._site = site
        self._tree = tree
        self._wanted = set(options.only)
        self._idle_s = options.idle
        self._kind = "requests" if options.no_calls else "calls"

    def run(self) -> Costs:
        """Measure the wanted workloads."""
        wanted, new_mount = self._wanted, partial(self._site.mount, self._kind)
        with new_mount() if "untar" in wanted else self._site.mount("requests") as mount:
            yield from self._passes(mount, self._untar, "untar")
        if wanted & {*READS}:
            with new_mount() as mount:
                yield from self._passes(mount, _read, *READS)
        if "read-owner" in wanted:
            with new_mount() as mount:
                yield from self._passes(mount, partial(_read, user=OWNER), "", "", "read-owner")
        if "read-snapshot" in wanted:
            self._prepare(
                lambda top: self._site.cluster.call("snapshot", "create", top.parent, "counts")
            )
            with new_mount("/@counts") as mount:
                yield from self._passes(mount, _read, "", "", "read-snapshot")
            remove = ["snapshot", "remove"]
            if "--yes" in self._site.cluster.call(*remove, "--help").stdout:  # not in every build
                remove.append("--yes")
            self._prepare(lambda top: self._site.cluster.call(*remove, top.parent, "counts"))
        if wanted & {*GITS}:
            self._prepare(self._add_repository)
            with new_mount() as mount:
                yield from self._passes(mount, self._git_status, *GITS)
                _remove(mount.point / TOP / ".git")
        if "rm-cold" in wanted:
            with new_mount() as mount:
                yield from self._passes(mount, _remove, "rm-cold")
        if "rm-warm" in wanted:
            if "rm-cold" in wanted:
                self._prepare(self._untar)
            with new_mount() as mount:
                _read(mount.point / TOP)
                yield from self._passes(mount, _remove, "rm-warm")

    def remote_read(self) -> Cost:
        """Measure the cold read of a new tree through the relay."""
        self._prepare(self._untar)
        with self._site.mount("remote") as mount:
            cost = mount.measure(partial(_read, mount.point / TOP))
        if "LocalRead" in cost.round_trips:
            raise CampaignError("the client has read chunk files directly")
        return cost

    def remove(self) -> None:
        """Remove the tree."""
        self._prepare(_remove)

    def _passes(self, mount: Mount, work: Callable[[Path], None], *names: str) -> Costs:
        """Run the first pass, and the others up to the last wanted one. The third is idle."""
        for number, name in enumerate(names):
            if number and self._wanted.isdisjoint(names[number:]):
                return
            if number == 2:
                time.sleep(self._idle_s)
            if name in self._wanted:
                yield name, mount.measure(partial(work, mount.point / TOP))
            else:
                work(mount.point / TOP)
                mount.settle()

    def _prepare(self, work: Callable[[Path], None]) -> None:
        with self._site.mount("requests") as mount:
            work(mount.point / TOP)

    def _untar(self, top: Path) -> None:
        run("tar", "-xf", self._tree.archive, "-C", top.parent)

    def _add_repository(self, top: Path) -> None:
        run("cp", "-r", self._tree.repository(), top)
        self._git_status(top)  # stores the attributes of these files in the index

    def _git_status(self, top: Path) -> None:
        if changes := run(*self._tree.git, "status", "--porcelain", cwd=top):
            raise CampaignError(f"git status reports changes:\n{changes[:1000]}")


def _read(top: Path, user: int | None = None) -> None:
    command = ["bash", "-o", "pipefail", "-c", "find -type f -print0 | xargs -0 cat"]
    subprocess.run(command, cwd=top, stdout=subprocess.DEVNULL, user=user, group=user, check=True)


def _remove(top: Path) -> None:
    run("rm", "-r", top)


def main() -> None:
    """Measure."""
    options = _options()
    builds = [options.build, options.against] if options.against else [options.build]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(".tidefs-tree")))
        tree = Tree(options.tar or library_archive(), options.entries, directory)
        report: dict[str, Any] = {"entries": tree.entries, "directories": tree.directories}
        if options.latency is None:
            found = [_count(build, tree, options) for build in builds]
        else:
            found = _time(stack, builds, tree, options)
    report.update(zip(("build", "against"), found, strict=False))
    if options.json:
        write(f"{json.dumps(report, indent=2)}\n")
        return
    write(f"{tree.entries:,} entries, of which {tree.directories:,} are directories\n\n")
    if options.latency is None:
        for name, summary in found[0].items():
            _write_details(name, summary)
    _write_totals(tree.entries, *found)
    if options.latency is not None:
        seconds = [summaries["read-cold"]["seconds"] for summaries in found]
        write(f"\ncold read with round trips of {options.latency:g} ms: {seconds[0]:.2f} s")
        for other in seconds[1:]:
            write(f", against {other:.2f} s: {other / seconds[0]:.2f} times as fast")
        write("\n")


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--tar", type=Path, metavar="FILE", help="an archive (default: Python's library)")
    add("--entries", type=int, metavar="N", help="use a part of the archive")
    add("--only", type=_workloads, default=WORKLOADS, help=f"some of {', '.join(WORKLOADS)}")
    add("--idle", type=float, default=30, metavar="SECONDS", help="default: 30")
    add("--mode", choices=list(MODES))
    add("--json", action="store_true")
    add("--no-calls", action="store_true", help="do not count calls, which is faster")
    add("--profile", type=int, default=0, metavar="N", help="list the N most called functions")
    add("--build", type=_build, default=OUR_TREE, metavar="DIR", help="the source tree to run")
    add("--against", type=_build, metavar="DIR", help="a source tree to compare with")
    add("--latency", type=float, metavar="MS", help="the round-trip time to add")
    add("--rounds", type=int, default=3, help="with --latency: report the median of these turns")
    options = parser.parse_args()
    if os.geteuid():
        parser.error("run this benchmark as root")
    if options.tar and not options.tar.is_file():
        parser.error(f"--tar: {options.tar} is not a file")
    return options


def _workloads(text: str) -> list[str]:
    if unknown := set(text.split(",")) - set(WORKLOADS):
        raise argparse.ArgumentTypeError(f"{min(unknown)} is not one of {', '.join(WORKLOADS)}")
    return text.split(",")


def _build(text: str) -> Path:
    for top in (Path(text), Path(text, "tidefs")):
        if (top / "client" / "fuse").is_dir():
            return top.resolve()
    raise argparse.ArgumentTypeError(f"{text} is not a source tree of TideFS")


def _count(build: Path, tree: Tree, options: argparse.Namespace) -> dict[str, Summary]:
    found = {}
    with ExitStack() as stack:
        for name, cost in Workloads(Site(stack, build, options.mode), tree, options).run():
            sys.stderr.write(f"{build}: measured {name}\n")
            found[name] = _summary(cost, options.profile)
    return found


def _time(
    stack: ExitStack, builds: list[Path], tree: Tree, options: argparse.Namespace
) -> list[dict[str, Summary]]:
    turns: list[tuple[Workloads, list[Cost]]] = []
    for build in builds:
        site = Site(stack, build, options.mode)
        site.add_latency(options.latency / 1000)
        turns.append((Workloads(site, tree, options), []))
    for number in range(options.rounds):
        for build, (workloads, costs) in zip(builds, turns, strict=True):
            if number:
                workloads.remove()
            costs.append(workloads.remote_read())
            sys.stderr.write(f"{build}: read in {costs[-1].seconds:.2f} s\n")
    return [{"read-cold": _summary(median(costs), 0)} for _, costs in turns]


def _summary(cost: Cost, functions_max: int) -> Summary:
    calls, c_calls, functions = Counter[str](), Counter[str](), Counter[str]()
    for key, count in cost.calls.items():
        group, _, function = key.partition(" ")
        if function.startswith("<"):
            c_calls[group] += count
        else:
            calls[group] += count
            functions[function] += count
    counts = zip(TOTALS, (cost.requests, cost.round_trips, calls, c_calls), strict=True)
    return {
        "seconds": cost.seconds,
        **{key: dict(counter.most_common()) for key, counter in counts},
        "functions": dict(functions.most_common(functions_max)),
    }


def _write_details(name: str, summary: Summary) -> None:
    write(f"## {name}\n\n| | requests | Python calls | each | C calls | each |\n")
    write(f"|---|{'---:|' * 5}\n")
    for group in {**summary["requests"], **summary["calls"]}:
        requests = summary["requests"].get(group, 0)
        cells = [group, f"{requests:,}" if requests else ""]
        for count in (summary[key].get(group, 0) for key in ("calls", "c_calls")):
            cells += [f"{count:,}", f"{count / requests:.0f}" if requests else ""]
        write(f"| {' | '.join(cells)} |\n")
    trips = ", ".join(f"{count:,} {kind}" for kind, count in summary["round_trips"].items())
    write(f"\nRound trips: {trips or 'none'}\n\n")
    if functions := summary["functions"]:
        write(
            "".join(f"    {count:9,}  {function}\n" for function, count in functions.items()) + "\n"
        )


def _write_totals(
    entries: int, ours: dict[str, Summary], theirs: dict[str, Summary] | None = None
) -> None:
    shown = [key for key in TOTALS if "calls" not in key or any(s[key] for s in ours.values())]
    more = ("per entry", "against", "ratio") if theirs else ("per entry",)
    heads = [head for key in shown for head in (TOTALS[key], *more)]
    write(f"| | {' | '.join(heads)} |\n|---|{'---:|' * len(heads)}\n")
    for name, summary in ours.items():
        cells = [name]
        for key in shown:
            total = sum(summary[key].values())
            digits = 0 if "calls" in key else 3
            cells += [f"{total:,}", f"{total / entries:.{digits}f}"]
            if theirs:
                other = sum(theirs[name][key].values())
                cells += [f"{other / entries:.{digits}f}", f"{total / other:.2f}" if other else ""]
        write(f"| {' | '.join(cells)} |\n")


if __name__ == "__main__":
    main()
