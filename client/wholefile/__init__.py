"""Session semantics as in AFS, for modes ``afs`` and ``coda``: whole files on the local disk.

An open file is served from a *container*, a local file with the data of one version. All opens on a
mount share the current container, and another client never changes a file under its readers. A
close *publishes* the changes atomically. Open, changed and hoarded containers are never evicted,
and data that cannot be published moves to the quarantine. The name of a container holds all its
metadata, and reaches stable storage after its data.

Begin with `whole_files.py`, then read `whole_io.py`, `container.py` and `transfer.py`. The package
imports nothing from `client/coda/`, which implements the interface in `publish.py`.
"""
