"""The chunkserver client: reads with failover, chained writes, and syncs of all replicas.

A failed write or sync is reported to the metaserver, so that its next grant excludes the failed
servers, and raises REPLICA_FAILED. The caller then fetches a new layout and retries. A server is
not reported for its silence while this client was itself stopped or cut off.

Begin with `client.py`. It assembles `reader.py` and `writer.py`, which share `exchange.py`.
"""
