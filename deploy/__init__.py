"""How TideFS is run: the ``tidefs`` command, clusters in a directory, and administration."""
