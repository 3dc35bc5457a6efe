"""The write-back log: changes are applied locally first, and sent to the servers soon after.

This saves a round trip for each change of an inode under a write lease. The client predicts the
servers' reply, and the prediction must equal that reply field by field. The log is sent in order,
each batch at most once, and before any request that would overtake it. So no client sees an effect
before its cause, and if this client dies the servers have a prefix of its changes.

If the session expires, other clients may change the same inodes before the log arrives. The log is
then *replayed*: each change is checked against the servers' state, and none destroys a version that
its caller did not see. A change that cannot be applied is reported, and its data is saved.

Begin with `write_back.py` and `log.py`. `rule.py` decides about each change of a replay.
"""
