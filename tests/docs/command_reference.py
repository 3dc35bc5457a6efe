"""The reference page of the commands, from their click definitions.

The page does not use the output of ``--help``, whose layout depends on the version of click.
"""

import inspect
import re
import textwrap
from collections.abc import Iterator

import click
from tidefs.client.options import help_text
from tidefs.deploy.admin.leader.sources import HELP
from tidefs.deploy.cli import COMMANDS, SECTIONS, tidefs
from tidefs.tests.docs.markdown_text import code_block, inline, table

SOURCE = f"SOURCE is {HELP}."
SHORT_SOURCE = (
    "SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated)."
)
MOUNT = "MOUNT is the mount point of a mount in mode coda, or any path below it."
REPEATED = re.compile(
    "|".join(r"\s+".join(map(re.escape, one.split())) for one in (SOURCE, SHORT_SOURCE, MOUNT))
)
"""The help of many commands repeats these sentences; the page explains each argument once."""


def commands() -> Iterator[str]:
    yield "# Commands"
    yield (
        "`tidefs COMMAND --help` shows the text of this page, and `tidefs --version` prints the"
        " release. See also the [exit codes](exit-codes.md)."
    )
    yield inline(
        f"{SOURCE} Administrative commands also accept a mount point of the cluster as SOURCE."
        f" {MOUNT}"
    )
    for title, section in SECTIONS.items():
        rows = [(f"[`{name}`](#tidefs-{name})", line) for name, line in section.items()]
        yield table((title, "purpose"), rows)
    for name in COMMANDS:
        yield from _command(["tidefs", name], tidefs.get_command(click.Context(tidefs), name))


def _command(path: list[str], command: click.Command) -> Iterator[str]:
    options = [one for one in command.params if isinstance(one, click.Option) and not one.hidden]
    usage = [*path, *(["[OPTIONS]"] if options else [])]
    usage += [_argument(one) for one in command.params if isinstance(one, click.Argument)]
    is_group = isinstance(command, click.Group)
    yield f"{'#' * len(path)} {' '.join(path)}"
    yield code_block(" ".join([*usage, *(["COMMAND"] if is_group else [])]))
    yield from _paragraphs(command.help)
    if options:
        yield table(("option", "description"), [(_form(one), _help(one)) for one in options])
    yield from _paragraphs(command.epilog)
    if is_group:
        context = click.Context(command)
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            if not subcommand.hidden:
                yield from _command([*path, name], subcommand)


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
