"""Creates, lists and compares the snapshots of directories, for commands and the library.

The metaservers identify files by inode, and users by path. This package translates: it lists
snapshots and schedules with the paths of their directories, and converts the inodes and entries
that differ between two snapshots to changes of paths. The requests of unprivileged users go through
extended attributes of a directory in a mount. Restores are in `deploy/admin/restores/`.

Begin with `requests.py` for the requests, `mounted.py` for their use on a mount, and `changes.py`
for the comparison.
"""
