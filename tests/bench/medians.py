"""Runs a benchmark several times, and prints its output with the median of each figure.

    python tests/bench/medians.py ROUNDS SCRIPT [ARGUMENT...]

The output of each round goes to standard error. The rounds must differ only in their numbers.
"""

import re
import statistics
import subprocess
import sys
from collections.abc import Sequence
from decimal import Decimal

import click

NUMBER = re.compile(r"(?<![\w-])-?\d+(?:,\d{3})*(?:\.\d+)?")


def median(numbers: Sequence[str]) -> str:
    """The median with two digits. A constant stays as it is, because it may be part of a label."""
    if len(set(numbers)) == 1:
        return numbers[0]
    value = statistics.median(float(number.replace(",", "")) for number in numbers)
    return f"{Decimal(f'{value:.1e}'):,f}"


def merge(outputs: Sequence[str]) -> str:
    if len({NUMBER.sub("0", output) for output in outputs}) != 1:
        raise click.ClickException("the rounds differ in more than their numbers")
    samples = zip(*map(NUMBER.findall, outputs), strict=True)
    return NUMBER.sub(lambda _: median(next(samples)), outputs[0])


@click.command(help=__doc__, context_settings={"allow_interspersed_args": False})
@click.argument("rounds", type=click.IntRange(min=1))
@click.argument("script", nargs=-1, required=True)
def main(rounds: int, script: Sequence[str]) -> None:
    outputs = []
    for number in range(1, rounds + 1):
        done = subprocess.run(
            [sys.executable, *script], stdout=subprocess.PIPE, text=True, check=False
        )
        click.echo(f"round {number} of {rounds}:\n{done.stdout}", err=True)
        if done.returncode != 0:
            raise click.ClickException(f"{script[0]} failed with exit code {done.returncode}")
        outputs.append(done.stdout)
    click.echo(merge(outputs), nl=False)


if __name__ == "__main__":
    main()
