"""The workload `reference`: a local disk is the oracle for the calls on a mount.

Random programs of system calls run on the mounts and in a local directory, and their results must
be equal. There is no model and no excuse. A program with a difference is run again if a fault may
have lost its changes; all other faults must go unnoticed. A program that still differs is reduced
to a few calls.

Begin with `workload.py`. `calls.py` has the calls and lists all that the workload leaves out, and
`comparison.py` runs, compares and reduces the programs.
"""
