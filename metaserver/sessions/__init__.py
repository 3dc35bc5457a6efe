"""Keeps the caches of clients coherent: the leader's record of sessions, open files and leases.

A leased inode does not change until the holder has answered the recall, or its session has expired.
The leader waits longer for an expiry than the client does, so the client always stops first. These
tables are in memory only. After a failover the sessions resume and report what they hold, and until
then the leader defers every decision that could conflict with them.

Begin with `session_manager.py` for the life of a session. `coherence.py` delays a change until the
leases are recalled, by the rules in `arbiter.py`.
"""
