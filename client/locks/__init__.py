"""The lock manager: the file locks that this mount holds on the servers, and those it waits for.

A lock counts as held only once its application is notified; a grant that arrives after an
interruption is released again. A released lock may stay cached, which saves requests, but only if
the write lease on its file has lasted since the grant. Every change by a process that holds a lock
is *bound* to its locks, and is never applied after one of them is lost.

Begin with `manager.py`. `cached.py` has the cached locks, and `processes.py` the holders. The
system calls arrive through `client/vfs/file_locks.py`.
"""
