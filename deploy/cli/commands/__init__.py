"""The subcommands of ``tidefs``: their arguments, their help texts and their output.

Most subcommands have a module of their own name. `../main.py` lists them, and imports a module
only when its command is needed. This is the top layer of `deploy/`: the commands call the packages
below, such as `deploy/admin/`, and none of those imports a command.

Begin with `common.py`, which has the parameters and forms of output that many commands share, and
`locks.py`, a short command. `mount.py` starts a client.
"""
