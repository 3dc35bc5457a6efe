"""What a metaserver reports to monitoring: its metrics, and the load that each client causes.

The leader measures metadata operations itself. Clients report their data operations, because a
chunkserver knows neither sessions nor volumes.

Begin with `monitor.py`, which serves the metrics. `activity.py` has the load of each session on
each volume, for ``tidefs top``.
"""
