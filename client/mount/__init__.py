"""The process of a mount: start-up, mount point, control socket and shutdown.

The package runs the clients and the FUSE driver on the real machine, and connects them to commands
and to the service manager. At shutdown the process writes back all changes before it closes the
session; if the user cuts that wait short, the log reports what is lost. The control socket is open
only to the mounting user, and grants no extra privileges. If the process dies, a watchdog aborts
the FUSE connection, so that programs do not hang.

Begin with `process.py`, then read `clients.py` and `control.py`. `takeover/` replaces the process
without an unmount.
"""
