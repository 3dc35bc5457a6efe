"""The leader's health checks, which tell an administrator what is wrong with the cluster.

A check is a function that examines the leader's view of the cluster, and returns alerts. Each has
its name, cause and remedy in `fs/health_catalog.py`. A machine with limited access sees only the
checks that are listed for it.

Begin with `checks.py`, which lists all checks. `servers.py` and `data.py` have those of the servers
and of the stored data.
"""
