"""Helps a user bring offline work to the servers: reintegration, conflicts and salvage.

Changes that a ``coda`` mount has made offline may conflict with those of other clients, or remain
unsent in a cache. Each file operation that resolves a conflict applies only to the version that was
inspected. An export treats the names in a cache as untrusted: it replaces no file, follows no
symbolic link, and writes nothing outside its directory.

Begin with `reintegration.py`, `conflict_resolution.py` and `cache_export.py`. The design is in
`docs/design/offline-operation.md`.
"""
