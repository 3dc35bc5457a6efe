"""The ``tidefs`` command: its arguments, its help texts and its output.

A subcommand's module is imported only on demand, because imports take most of the CPU time of a
command (`start_up.py`).

Begin with `dispatch.py`, which lists the subcommands and finds their modules in `commands/`.
`files/` has the parts of `tidefs ls`, `cat` and `cp`.
"""


def main() -> None:
    """The entry point. The script of an editable installation names it, so it does not move."""
    from .dispatch import run  # noqa: PLC0415 - importing one command's module loads no other

    run()
