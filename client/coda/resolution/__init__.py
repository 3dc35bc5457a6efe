"""The mount's part in resolving conflicts: finds the recorded versions, and changes only those.

The files of a conflict may be changed or moved between its listing and the user's decision. So the
recorded versions are compared with the files as they are now, and a change is applied only if the
files still have the versions that the caller has seen. One digest covers the versions of a
directory tree, or of the companions of a file set.

Begin with `inspection.py`, which compares, and `guarded.py`, which changes. The list of conflicts
is in `client/coda/disconnected/conflicts.py`.
"""
