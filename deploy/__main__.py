"""``python -m tidefs.deploy``: the ``tidefs`` command, with this interpreter."""

from .cli import main

main()
