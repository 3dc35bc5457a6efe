"""Tells an operator whether a cluster is healthy, who uses it, and how heavily.

The facts are spread over the leader, the other metaservers, the local processes and the member
clusters. These modules combine them into reports on status, load, sessions and locks, and into
metrics for Prometheus. Rates are computed here, from the leader's cumulative counters.

Begin with `cluster_report.py` for ``tidefs status``, and `group_status.py` for
``tidefs cluster status``. `client_sessions.py` also evicts the sessions that it lists.
"""
