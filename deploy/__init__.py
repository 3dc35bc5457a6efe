"""The `tidefs` command and the Python API: everything that runs, administers or tests a cluster.

This is the top layer. It may import the client, the metaserver and the chunkserver. A subcommand's
module is imported only on demand, because imports take most of the CPU time of a command. All exit
codes are in `exits.py`, and their numbers are stable, because scripts use them.

Begin with `cli.py`, which lists the subcommands and dispatches to their modules in `commands/`.
`local_cluster/cluster.py` runs the servers of one machine. docs/design/source-tree.md describes the
other packages.
"""
