"""Decides what the offline log changes on the servers, and what conflicts. Does no I/O.

Other clients may have changed the same files while the mount was offline. So each logged change is
replayed on a working copy of the remote state. It becomes the same request if it commutes with what
they have done, and a conflict otherwise. No merge may let somebody read what its author's
permissions have denied them. The planner does no I/O: it notes each missing fact as a question, and
a plan is valid only if no question is open.

Begin with `plan.py`, then read `working_copy.py`, `draft.py`, and `name_rules.py`, the rules for
directory entries. `docs/spec/offline.md` has the outcomes.
"""
