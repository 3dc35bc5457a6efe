"""The chunkserver: stores file data as replicas of chunks, and serves it directly to clients.

It reports its replicas to the leader of the metaservers, which sends it version changes, copies and
deletions. It accepts those only from the leader of the highest known term. Replicas apply the
writes to a chunk in one order, no write reaches a chunk of a snapshot, and no data is served
without a matching checksum.

Begin with `node.py`, which assembles the server, then `requests.py` and `registration.py`.
"""
