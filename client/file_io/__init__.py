"""File I/O: moves the data of files between the cache of a mount and the servers.

It covers reads and read-ahead, write-back, commit and sync. Changed data is *pushed* to all
replicas of its chunk, and then *committed*, which makes it part of the file. The client retains it
until the Commit is answered, and resends it if a replica, grant or session fails. Data that makes a
file grow is synced before its Commit, so that a power loss leaves no zeros that nobody wrote. Each
open file reports a write-back error once.

Begin with `file.py`, the state of one file, then read `read.py` and `writer.py`.
`docs/design/read-write-paths.md` describes both paths.
"""
