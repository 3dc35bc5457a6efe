"""The cluster version: the rules by which entries of the log are applied.

Members of one group may run different releases during an upgrade, and must still have the same
bytes. So each change of what ``State.apply`` does depends on the version in ``Totals``. An entry of
the log raises it (``RaiseVersion``) when all members have reported that they know the new rules
(``upgrade.py``). etcd has a cluster version for the same purpose.

| version | from then on |
|---|---|
| 0 | the first release |
| 1, 2, 3 | the rules below that have this number |
"""

NEWEST = 3
"""The newest version whose rules this release knows."""

WALL_TIMES = 1
"""Entries have the time of day beside the cluster's own time (``timestamps.py``)."""
ERROR_CODES_ONLY = 1
"""The reply cache has the codes of errors without their texts, and replies without last fields that
have their defaults (``tables/sessions.py``). Version 0 caches the texts as well, so the texts of
errors and the names of requests in them must not change as long as a group may be at version 0."""
LOGS_KEPT_WITH_SESSION = 1
"""The modification logs of a session are kept as long as it lives, and for a day after that."""
NO_FUTURE_ATIMES = 1
"""An atime in the future, from a client with a wrong clock, is replaced by the next one."""
TIMEOUT_IN_HEARTBEATS = 1
"""Members report in heartbeats for how long they protect a leader's lease."""
BOUNDED_DELETION = 1
"""One entry deletes a bounded number of chunks. If there are more, they are detached, and later
entries delete them."""

ACCESS = 2
"""The state says who may use the cluster."""
CORRECTIONS = 2
"""What a check finds wrong can be corrected."""
SNAPSHOTS = 2
"""There are snapshots, and a trash."""
DRAINING = 2
"""The state says which chunkservers are to be emptied, and chunkservers can be forgotten."""

BACK_REFERENCES = 3
"""Each inode refers back to its names, and usage is counted for each directory and each owner. A
migration adds these records (``operations/migration.py``). Features that need them begin with its
end: ``Totals.migrated_index``."""
CLUSTER_SETTINGS = 3
"""The cluster's replica count can be changed, and servers can be in maintenance."""
AUTHORITY_REPLACEMENT = 3
"""The keys of identities are recorded, and the certificate authority can be replaced."""
WRITE_ONLY_FILES = 3
"""A limited client can lock a file that it may write but not read."""
UNCHANGED_IN_TRASH = 3
"""The content of a file in the trash cannot be changed by its former inode number."""
ACCESS_SERVERS_CHANGE = 3
"""``AddAccess`` can change the servers of a machine, and can replace the access of a machine whose
metaserver is a member, if the new access lists that metaserver."""
RECOVERY = 3
"""The state has the last recovery, and the time of the last backup."""
