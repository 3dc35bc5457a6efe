"""Lets commands query and control the mounts of this machine.

A mount is served by a process of its own. A command reaches that process with requests, or reads
extended attributes of the mount. Single requests need no event loop, because importing trio takes
most of the run time of a short command. Statistics can be read even while calls on the mount hang.

Begin with `call.py`, which finds the mount of a path and sends single requests, and `client.py`,
which handles longer exchanges. `volume.py` determines the root and the mode of a new mount.
"""
