"""The cluster version: the rules by which log entries are applied.

Members of one group may run different releases during an upgrade, and must still have identical
states. So each change of what ``State.apply`` does depends on the version in ``Totals``. A log
entry raises the version (``RaiseVersion``) when all members have reported that they support the new
rules (``upgrade.py``). etcd has a cluster version for the same purpose.

| version | rules in force |
|---|---|
| 0 | those of release 0.1 |
| 1 to 6 | in addition, the rules below that have this number |
"""

NEWEST = 6
"""The newest version that this release supports."""

WALL_TIMES = 1
"""Entries carry the wall-clock time as well as the cluster time (``timestamps.py``)."""
ERROR_CODES_ONLY = 1
"""The reply cache stores error codes without their texts, and replies without trailing default
fields (``tables/sessions.py``). Version 0 caches the texts as well, so the texts of errors and the
names of requests in them must not change as long as a group may be at version 0."""
LOGS_RETAINED_WITH_SESSION = 1
"""The write-back logs of a session are retained until a day after the session ends."""
NO_FUTURE_ATIMES = 1
"""An atime in the future, from a client with a wrong clock, is replaced by the next one."""
TIMEOUT_IN_HEARTBEATS = 1
"""Members report in heartbeat replies how long they protect the leader lease."""
BOUNDED_DELETION = 1
"""One entry deletes a bounded number of chunks. If there are more, they are detached, and later
entries delete them."""

ACCESS = 2
"""The state records which machines may use the cluster."""
CORRECTIONS = 2
"""The findings of the state check can be repaired."""
SNAPSHOTS = 2
"""Snapshots and the trash are available."""
DRAINING = 2
"""The state records which chunkservers are being drained, and chunkservers can be removed."""

BACK_REFERENCES = 3
"""Each inode has back references to its names, and usage is counted for each directory and each
owner. A migration adds these records (``operations/migration.py``). Features that need them are
available once it is complete: ``Totals.migrated_index``."""
CLUSTER_SETTINGS = 3
"""The cluster's replica count can be changed, and servers can be in maintenance."""
AUTHORITY_REPLACEMENT = 3
"""The keys of identities are recorded, and the certificate authority can be replaced."""
REPLACEMENT = 3
"""A file without a name can replace another file (``Replace``)."""
WRITE_ONLY_FILES = 3
"""A limited client can lock a file that it may write but not read."""
UNCHANGED_IN_TRASH = 3
"""The content of a file in the trash cannot be changed by its former inode number."""
ACCESS_SERVERS_CHANGE = 3
"""``AddAccess`` can change the servers of a machine, and can replace the access of a machine whose
metaserver is a member, if the new access lists that metaserver."""
RECOVERY = 3
"""The state has the last recovery, and the time of the last backup."""
CHANGE_FEEDS = 3
"""Volumes can have change feeds, once the migration is complete."""

PROTOCOL_2_FIELDS = 4
"""Entries and cached replies keep the message fields that are marked ``Since2``. Below this version
the leader logs a request without these fields, so that every member applies their defaults."""
CHUNK_WRITERS = 4
"""The state records which sessions may have written each chunk (``tables/chunks.py``)."""
STATED_ANCESTORS = 4
"""The trash grants no more access than the ancestors that a buffered deletion states."""
APPENDS_CONFLICT = 4
"""A buffered change of a file's size that has outlived its write lease is refused while another
session holds the append lock."""
WRITE_TIMES = 4
"""``Commit`` and ``Publish`` set the ctime to the time of the write, which they state."""
CONTENT_VERSIONS = 4
"""A file records the data version of the last change of its contents."""
NAMED_TERMS = 4
"""A leader can give its term a random name (``tables/recovery.py``)."""
TRANSACTIONS = 4
"""A batch with guards applies all of its changes or none, and a log can be durable."""
BACKUP_PINS = 4
"""A metadata backup pins its chunks (``tables/recovery.py``)."""

SILENT_SESSIONS = 5
"""The locks, open files and replies of a session can outlast its lease
(``tables/silent_sessions.py``)."""
GENERATIONS = 5
"""The state records the generation of each chunkserver (``tables/servers.py``)."""
REFERRALS = 5
"""A volume can be a referral, and can move to another cluster (``tables/referrals.py``)."""

LOCK_PROTECTION = 6
"""The locks of a silent session can be protected from readers (``locks/session_end.py``)."""
LOCKS_OUT_OF_ORDER = 6
"""The leader can grant a waiting lock before earlier ones (``GrantOutOfOrder``)."""
QUOTA_ERRORS_REPEATED = 6
"""No slot stores a refusal for a quota, so the change can be repeated once an interrupted upload
has been deleted. In version 5, that holds only while a session is silent."""
BUFFERED_XATTRS = 6
"""A batch that is no transaction can change extended attributes."""
LEASED_VOLUMES = 6
"""A silent session records the volumes in which it had write leases."""
SHARED_DATA = 6
"""Files can share chunks (``tables/aliases.py``)."""
VOLUME_ROLES = 6
"""A volume can be a standby, or retired (``role_rules.py``)."""
OPEN_TAILS = 6
"""The size of a file can be with the replicas of its last chunk (``tables/tails.py``)."""
