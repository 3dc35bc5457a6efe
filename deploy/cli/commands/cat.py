"""``tidefs cat``: write files to standard output, without a mount."""

import os
import stat

import click

from ....client.api.pieces import read_pieces
from ..files.file_command import (
    URL_HELP,
    cluster_options,
    file_command,
    output_descriptor,
    parse_url,
    write_output,
)


@click.command(
    help="Write files to standard output, without a mount.\n\nProgress is shown if standard output"
    f" is redirected to a file.\n\n{URL_HELP}"
)
@click.argument("urls", metavar="URL...", nargs=-1, required=True)
@click.option("-q", "--quiet", is_flag=True, help="Show no progress.")
@cluster_options
def cat(urls: tuple[str, ...], quiet: bool, cluster: str | None, volume: str | None) -> None:
    """Write the files. A pipe may lead to a pager, whose screen a progress line would damage."""
    for url in urls:
        parse_url(url, cluster)
    is_file = stat.S_ISREG(os.fstat(output_descriptor()).st_mode)
    with file_command(cluster, volume) as command:
        if is_file and not quiet:
            command.progress.enable()
        for place in map(command.place_of, urls):
            with command.attempt(), command.about(place):
                command.progress.begin(str(place), place.store.stat(place.path).st_size)
                with place.store.open(place.path, "rb", 0) as file:
                    for piece in read_pieces(file):
                        write_output(piece)
                        command.progress.advance(len(piece))
                command.progress.end()
                command.successes += 1
