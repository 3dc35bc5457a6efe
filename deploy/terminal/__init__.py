"""What a command shows to its user, and how it ends: output, questions, waits and exit codes.

Every other package of `deploy/` may import this one. All exit codes are in `exits.py`, and their
numbers are stable, because scripts use them.

Begin with `exits.py` and `console.py`.
"""
