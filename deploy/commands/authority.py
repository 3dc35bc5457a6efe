"""``tidefs access replace-authority`` and ``readmit``: rotate the certificate authority."""

import re

import click

from ...fs.errors import Code, TideError
from ...fs.messages.authority import KEY_ID_BYTES, Readmit, Replacement
from ..admin.access.authority_replacement import describe, explained, finish, survey
from ..admin.access.enrolment import check_secured, with_leader
from ..admin.leader.target import Target
from ..console import confirm, count, on_one_line, table
from ..exits import Exit, Failure

_CODE = re.compile(rf"([a-z]+)-([0-9a-f]{{16}})-([0-9a-f]{{{2 * KEY_ID_BYTES}}})")


@click.command("replace-authority")
@click.argument("source", metavar="SOURCE")
@click.option("--force", is_flag=True, help="Do not wait for machines that are offline.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def replace_authority(source: str, force: bool, yes: bool) -> None:
    """Replace the certificate authority of a cluster, and invalidate its old key.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    Use this command if the authority's key has leaked, or after you retire a machine that had a
    metaserver. Run it on a machine with a metaserver. Servers and mounts renew their certificates
    without a restart. The command waits for machines that are offline. If it is interrupted, the
    replacement continues; repeat the command to see the progress.
    """
    target = Target(source)
    check_secured(target)
    found = survey(target, force=force)
    approved = b""
    if not found.phase:
        _show(found)
        confirm([], yes=yes, question="Replace the authority?")
        approved = found.digest
    done = finish(target, found, approved, force=force)
    behind = [one for one in done.holders if not one.is_current]
    renewed = count(len(done.holders) - len(behind), "identity is", "identities are")
    click.echo(f"the authority is replaced, and its old key is refused; {renewed} renewed")
    for one in behind:
        remedy = (
            "renews itself when it connects with release 0.3"
            if one.key
            else "is refused, and then shows a `tidefs access readmit` command"
        )
        click.echo(f"{describe(one)} missed the replacement: it {remedy}")
    click.echo("create a new backup: older ones contain the old authority")


def _show(found: Replacement) -> None:
    rows = [["MACHINE", "IDENTITY", "KEY", "KEY KNOWN BY"]]
    for one in found.holders:
        identity = f"{one.role} {one.number:016x}"
        origin = on_one_line(one.origin) or "unknown: not renewed"
        rows.append([on_one_line(one.machine), identity, one.key.hex() or "-", origin])
    click.echo("\n".join(table(rows)))
    click.echo("only these identities keep their access: check that you trust each of them")
    if found.tokens:
        click.echo(f"unused tokens are revoked: {', '.join(found.tokens)}")
    for name in found.demoted:
        click.echo(
            f"{name} loses its metaserver, which is not a member, but keeps its other access;"
            " if the machine is retired, run `tidefs access remove` first"
        )


@click.command("readmit")
@click.argument("source", metavar="SOURCE")
@click.argument("code", metavar="CODE")
def readmit(source: str, code: str) -> None:
    """Readmit a machine that missed the replacement of the certificate authority.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    Run the command on a machine with a metaserver. CODE identifies the key of the refused machine,
    and appears in that machine's error message or log. Use only a CODE that you know to come from
    that machine, because the holder of the key obtains the machine's access. After this command,
    the machine renews its certificate automatically.
    """
    parts = _CODE.fullmatch(code.strip())
    if parts is None:
        raise Failure(Exit.USAGE, f"{code!r} is not a code: copy it from the refused machine")
    target = Target(source)
    check_secured(target)
    request = Readmit(parts[1], int(parts[2], 16), bytes.fromhex(parts[3]))
    try:
        with_leader(target, lambda session: session.call(request))
    except TideError as error:
        if error.code in (Code.NO_ENTRY, Code.INVALID):
            raise Failure(Exit.FAILURE, error.detail) from None
        raise explained(error) from None
    click.echo(f"the key is recorded: the {request.role} renews its certificate when it connects")
