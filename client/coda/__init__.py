"""Mode ``coda``: a mount works from its cache while offline, and merges its changes afterwards.

This is disconnected operation (Kistler and Satyanarayanan 1992). `hoard/` fetches files in advance.
Offline, `disconnected/` serves the requests and logs the changes, and `contents/` adds the file
data. Later, `reintegration/` sends the log as `planner/` decides, and `resolution/` helps the user
to resolve the conflicts.

An offline change is journalled before its call returns, and is applied on the servers once. A
conflict loses no data. After a crash, the log is truncated at the first change whose file data is
missing (`restart.py`).

Begin with `docs/design/offline-operation.md`, then read `disconnected/assembly.py`.
"""
