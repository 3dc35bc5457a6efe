"""Administration of a running cluster, independent of how it is invoked.

An operator must inspect and change a cluster while it is in use. This package has the queries and
changes behind the commands (`deploy/cli/commands/`) and the library (`deploy/api/admin/`). It
imports neither of them. The values that the library returns and the commands print are in
`results.py`, which is pure.

Begin with `leader/target.py`, which finds the cluster, and `volumes.py`, a typical set of
operations. The other subpackages each cover one subject.
"""
