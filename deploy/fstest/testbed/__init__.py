"""The mounts, servers and programs of a test, the means to disturb them, and their clean-up.

Only a separate process, the *janitor*, cleans up a testbed. It waits for the end of a pipe that the
kernel closes however the command ends, so kill -9 takes the same path as a normal exit. A fault
lasts for the duration of a block of code. If the block is cancelled, the fault is not repaired: the
caller shields the block, or leaves the repair to the janitor.

Begin with `janitor_process.py`, and `effects.py`, which injects and repairs each fault.
`network.py` cuts and delays the links of a temporary cluster.
"""
