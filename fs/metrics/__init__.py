"""Measures what a process does, and serves the results to Prometheus over HTTP.

One catalog defines the name, meaning and labels of every metric, and released names never change.
Monitoring must not harm the file system: the endpoint bounds connections, request size and time,
and only logs its failures.

Begin with `catalog.py`, then `endpoint.py`. `request_meter.py` measures a server's requests.
"""
