"""Generates the reference pages whose source is the code: ``make reference``."""

from collections.abc import Callable, Iterator
from itertools import groupby

import msgspec
from tidefs.chunkserver.config import ChunkserverConfig
from tidefs.client.options import OPTIONS
from tidefs.fs import health_catalog, limits, replicated_limits
from tidefs.fs.metrics import catalog
from tidefs.fs.process.config import Duration, Size
from tidefs.metaserver.config import MemberConfig, MetaserverConfig
from tidefs.tests.docs.command_reference import commands
from tidefs.tests.docs.declarations import Declaration, declarations
from tidefs.tests.docs.markdown_text import table
from tidefs.tests.tidy.packages import ROOT

DIRECTORY = ROOT / "docs" / "reference"
GENERATED = "<!-- Generated from the code by `make reference`. Do not edit. -->"
SIZES = {"PiB": 1 << 50, "TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
DURATIONS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1_000, "ms": 1}
UNITS = {"KIB", "MIB", "GIB", "TIB"}


def mount_options() -> Iterator[str]:
    yield "# Mount options"
    yield (
        "Give these options to `tidefs mount -o`, to `mount -t tidefs -o`, or in `/etc/fstab`,\n"
        "separated by commas. A value that contains a comma needs double quotes. See also\n"
        "[Mount a file system](../guides/mount.md) and the [consistency modes](modes.md)."
    )
    rows = [
        (f"`{name}=VALUE`" if option.parse else f"`{name}`", option.help)
        for name, option in OPTIONS.items()
    ]
    yield table(("option", "effect"), rows)


def configuration() -> Iterator[str]:
    yield "# Configuration keys"
    yield (
        "A server reads one TOML file: `tidefs metaserver --config FILE` or\n"
        "`tidefs chunkserver --config FILE`. An unknown key is an error. In a cluster directory,\n"
        "`tidefs up` writes these files; set optional keys in the tables `[metaserver]` and\n"
        "`[chunkserver]` of `cluster.toml`, and restart the servers."
    )
    yield (
        'A size is a number of bytes, or a string such as `"64 MiB"`. A duration is a string such\n'
        'as `"250ms"`, `"5s"` or `"1h"`. In a path, a leading `~` is a home directory.'
    )
    for title, kind in (
        ("Metaserver", MetaserverConfig),
        ("Metaserver: each table `[[members]]`", MemberConfig),
        ("Chunkserver", ChunkserverConfig),
    ):
        fields = {field.name: field for field in msgspec.structs.fields(kind)}
        rows = [
            (f"`{one.name}`", _default(fields[one.name]), _meaning(one))
            for one in declarations(kind)
        ]
        yield f"## {title}"
        yield table(("key", "default", "meaning"), rows)


def _default(field: msgspec.structs.FieldInfo) -> str:
    match field.default:
        case _ if field.required:
            return "required"
        case msgspec.NODEFAULT | None | "" | ():
            return "none"
        case Size():
            return f'`"{_quantity(field.default, SIZES, " ")}"`'
        case Duration():
            return f'`"{_quantity(field.default, DURATIONS, "")}"`'
        case int() if field.name.endswith("_mode"):
            return f"`{field.default:#o}`"
    return f"`{msgspec.json.encode(field.default).decode()}`"


def _quantity(value: int, units: dict[str, int], space: str) -> str:
    """The value in the largest unit that divides it."""
    exact = [unit for unit, factor in units.items() if value and value % factor == 0]
    unit = exact[0] if exact else list(units)[-1]
    return f"{value // units[unit]:,}{space}{unit}"


def _meaning(declaration: Declaration) -> str:
    assert declaration.docstring, f"{declaration.name} has no docstring"
    return declaration.docstring


def metrics() -> Iterator[str]:
    yield "# Metrics"
    yield (
        "[Monitor a cluster](../guides/monitor.md) explains how to collect these metrics.\n"
        "Counters restart with their process. The buckets of histograms range from 100 µs to\n"
        "10 s. `promtool check metrics` objects to the abbreviated units in three released names:\n"
        "`tidefs_session_lease_told_ms`, `tidefs_recall_longest_ms` and `tidefs_checkpoint_age_s`."
    )
    for group in catalog.GROUPS:
        rows = [
            (
                f"`{catalog.PREFIX}{name}`",
                catalog.type_of(name),
                ", ".join(f"`{label}`" for label in one.labels),
                one.help,
            )
            for name, one in group.metrics.items()
        ]
        yield from (f"## {group.title}", group.remarks)
        yield table(("name", "type", "labels", "meaning"), rows)


def health_checks() -> Iterator[str]:
    yield "# Health checks"
    yield (
        "`tidefs status` reports the findings of these checks; see\n"
        "[Check the health of a cluster](../guides/check-health.md). The names are stable. The\n"
        "leader exports the findings of its checks as the metric `tidefs_health_check`."
    )
    for group in health_catalog.GROUPS:
        rows = [(f"`{one.name}`", one.severity, one.cause, one.remedy) for one in group.checks]
        yield from (f"## {group.title}", group.remarks)
        yield table(("check", "severity", "cause", "remedy"), rows)


def all_limits() -> Iterator[str]:
    yield "# Limits and defaults"
    yield (
        "The first table has the limits of the file system, from `fs/replicated_limits.py`. The\n"
        "others have the limits and timeouts of the processes, from `fs/limits.py`. Only values\n"
        "with a [configuration key](configuration.md) or a [mount option](mount-options.md) can\n"
        "be changed."
    )
    for module in (replicated_limits, limits):
        constants = [one for one in declarations(module) if one.name not in UNITS]
        public = [one for one in constants if not one.name.startswith("_")]
        for section, members in groupby(public, lambda one: one.section):
            rows = [
                (_meaning(one), _value(one.name, getattr(module, one.name)), f"`{one.name}`")
                for one in members
            ]
            yield f"## {section or 'File system'}"
            yield table(("limit", "value", "constant"), rows)


def _value(name: str, value: int) -> str:
    if name.endswith("_BYTES_PER_S"):
        return _quantity(value, SIZES, " ") + "/s"
    if name.endswith("_BYTES"):
        return _quantity(value, SIZES, " ")
    if name.endswith("_MS"):
        return _quantity(value, DURATIONS, " ").replace(" m", " min").replace("mins", "ms")
    return f"{value:,}"


PAGES: dict[str, Callable[[], Iterator[str]]] = {
    "commands.md": commands,
    "mount-options.md": mount_options,
    "configuration.md": configuration,
    "metrics.md": metrics,
    "health-checks.md": health_checks,
    "limits.md": all_limits,
}


def render(page: str) -> str:
    title, *blocks = filter(None, PAGES[page]())
    return "\n\n".join([title, GENERATED, *blocks]) + "\n"


if __name__ == "__main__":
    for page in PAGES:
        (DIRECTORY / page).write_text(render(page))
