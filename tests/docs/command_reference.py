"""The reference page of the commands, from their click definitions.

The page does not use the output of ``--help``, whose layout depends on the version of click.
"""

import inspect
import re
import textwrap
from collections import Counter
from collections.abc import Iterator

import click
from tidefs.client.options import help_text
from tidefs.deploy.admin.leader.sources import HELP
from tidefs.deploy.cli.dispatch import COMMANDS, SECTIONS, tidefs
from tidefs.deploy.cli.files.file_command import URL_HELP
from tidefs.tests.docs.markdown_text import code_block, inline

ARGUMENTS = (
    f"SOURCE is {HELP}. Administrative commands also accept a mount point of the cluster.",
    "MOUNT is the mount point of a mount in mode coda, or any path below it.",
    URL_HELP,
    "SOURCE and TARGET are cluster directories, or metaserver addresses (host:port,"
    " comma-separated).",
    "NUMBER is a conflict number from `tidefs conflicts list`.",
    "VOLUME is a name from `tidefs volume list`.",
    "NAME|ID selects a server by name (meta-1, or HOST:meta-1 on another machine), host, id, or id"
    " prefix of at least 4 digits.",
    "CHUNKSERVER is the name, host, id or id prefix of a chunkserver. PATH is the absolute path of"
    " the directory of the disk, on the machine of that chunkserver.",
)
"""The help of many commands explains these arguments; the page explains each once."""
WORDINGS = (
    *ARGUMENTS,
    f"SOURCE is {HELP}.",
    "SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).",
    *(
        f"NAME|ID selects a {role} by name ({name}, or HOST:{name} on another machine), host, id,"
        " or id prefix of at least 4 digits."
        for role, name in (("metaserver", "meta-1"), ("chunkserver", "chunk-1"))
    ),
)
_ANY_WORDING = "|".join(r"\s+".join(map(re.escape, text.split())) for text in WORDINGS)
REPEATED = re.compile(rf"(?:{_ANY_WORDING})(?!\s+Default:)")
"""A sentence stays if the default of its argument follows."""
SHARED_COMMANDS_MIN = 3
"""An option that has the same help in so many commands is described once."""

Row = tuple[str, str]


def commands() -> Iterator[str]:
    context = click.Context(tidefs)
    tree = [
        entry
        for name in COMMANDS
        for entry in _with_subcommands(["tidefs", name], tidefs.get_command(context, name))
    ]
    uses = Counter(row for _, command in tree for row in _rows(command))
    shared = [row for row, count in uses.items() if count >= SHARED_COMMANDS_MIN]
    assert len(dict(shared)) == len(shared), "a usage line would not say which help applies"
    yield "# Commands"
    yield (
        "`tidefs COMMAND --help` shows the text of this page, and `tidefs --version` prints the"
        " release. See also the [exit codes](exit-codes.md)."
    )
    yield "\n".join(
        f"- **{title}:** " + ", ".join(f"[`{name}`](#tidefs-{name})" for name in section)
        for title, section in SECTIONS.items()
    )
    yield "## Common arguments and options"
    yield "\n".join(f"- {inline(text)}" for text in ARGUMENTS)
    yield "A command has these options if its usage line names them:"
    yield _list(shared)
    for path, command in tree:
        yield from _command(path, command, shared)


def _with_subcommands(
    path: list[str], command: click.Command
) -> Iterator[tuple[list[str], click.Command]]:
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if not (subcommand := command.get_command(context, name)).hidden:
                yield from _with_subcommands([*path, name], subcommand)


def _options(command: click.Command) -> list[click.Option]:
    return [item for item in command.params if isinstance(item, click.Option) and not item.hidden]


def _rows(command: click.Command) -> list[Row]:
    return [(_form(option), _help(option)) for option in _options(command)]


def _list(rows: list[Row]) -> str:
    return "\n".join(f"- {form}: {inline(text)}" for form, text in rows)


def _command(path: list[str], command: click.Command, shared: list[Row]) -> Iterator[str]:
    own = [row for row in _rows(command) if row not in shared]
    usage = [*path, *(["[OPTIONS]"] if own else [])]
    for option, row in zip(_options(command), _rows(command), strict=True):
        if row in shared:
            form = " ".join([option.opts[0], *([option.metavar] if option.metavar else [])])
            usage.append(form if option.required else f"[{form}]")
    usage += [_argument(item) for item in command.params if isinstance(item, click.Argument)]
    yield f"{'#' * len(path)} {' '.join(path)}"
    if not isinstance(command, click.Group):
        yield f"`{' '.join(usage)}`"
    yield from _paragraphs(command.help)
    if own:
        yield _list(own)
    yield from _paragraphs(command.epilog)


def _paragraphs(text: str | None) -> Iterator[str]:
    """Click prints a paragraph that begins with a backspace without wrapping it."""
    for paragraph in filter(None, REPEATED.sub("", inspect.cleandoc(text or "")).split("\n\n")):
        if help_text() in paragraph:
            yield "The options of `-o` are listed under [mount options](mount-options.md)."
        elif paragraph.lstrip().startswith("\b"):
            yield code_block(textwrap.dedent(paragraph.partition("\n")[2]))
        else:
            yield textwrap.fill(inline(paragraph), 110, break_on_hyphens=False)


def _argument(argument: click.Argument) -> str:
    if argument.metavar:
        return argument.metavar
    name = argument.name.upper()
    return (name if argument.required else f"[{name}]") + ("..." if argument.nargs != 1 else "")


def _form(option: click.Option) -> str:
    names = ", ".join(f"`{name}`" for name in (*option.opts, *option.secondary_opts))
    if option.is_flag or option.count:
        return names
    if isinstance(option.type, click.Choice) and not option.metavar:
        return f"{names} `{'|'.join(option.type.choices)}`"
    return f"{names} `{option.metavar or option.type.name.split()[0].upper()}`"


def _help(option: click.Option) -> str:
    assert option.help, f"{option.opts[0]} has no help text"
    text = option.help
    if option.show_default:
        shown = option.show_default if isinstance(option.show_default, str) else option.default
        text += f" Default: {shown}."
    return text + (" Required." if option.required else "")
