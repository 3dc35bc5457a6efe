"""Everything that runs, administers or tests a cluster: the `tidefs` command, and the libraries.

This is the top layer. It may import the client, the metaserver and the chunkserver.

Begin with `cli/dispatch.py`, which lists the subcommands. `local_cluster/cluster.py` runs the
servers of one machine. docs/design/source-tree.md describes the other packages.
"""
