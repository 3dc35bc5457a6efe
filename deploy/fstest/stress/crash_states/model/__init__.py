"""The states that a crash could leave, computed from a trace. Does no I/O.

    calls.py         the program's calls, each with its *edits* of names, data and attributes
    persistence.py   the rules of a file system, which group the edits into *changes*
    changes.py       a change survives whole or not at all, needs earlier ones, and becomes certain
    crashes.py       the sets of changes that can survive, or a sample of them
    trees.py         the files that such a set leaves
    explanation.py   one crash in words

The method is that of ALICE (Pillai et al., OSDI 2014): record one run, and replay subsets of it.
"""
