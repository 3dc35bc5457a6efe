"""File locks in the replicated state: who holds a lock, who waits for one, and who is next.

No two held locks conflict, and no ended session holds a lock. Conflicting requests are granted in
the order of their arrival, unless that order itself would cause a deadlock, or has delayed a free
lock for too long (`metaserver/sessions/lock_queues.py`).

Begin with `wait_queue.py`, which grants locks and detects deadlocks. `table.py` stores them, and
`session_end.py` has the rules for sessions that end or fall silent.
"""
