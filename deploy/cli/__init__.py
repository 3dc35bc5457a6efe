"""The ``tidefs`` command: its arguments, its help texts and its output.

A subcommand's module is imported only on demand, because imports take most of the CPU time of a
command (`start_up.py`).

Begin with `main.py`, which lists the subcommands and dispatches to their modules in `commands/`.
`files/` has the parts of `tidefs ls`, `cat` and `cp`.
"""
