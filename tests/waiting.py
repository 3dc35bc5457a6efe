"""Polling for a condition that no event announces."""

import threading

PAUSE_MIN_S = 0.02
PAUSE_MAX_S = 0.5
"""Some conditions start a process at each poll, and must leave the processor to other tests."""


def wait_until(condition, pause_max_s=PAUSE_MAX_S):
    """Poll until the condition returns a true value, and return that value. Only the timeout of the
    test ends the wait."""
    pause_s = PAUSE_MIN_S
    while not (value := condition()):
        threading.Event().wait(pause_s)
        pause_s = min(pause_max_s, pause_s * 1.5)
    return value
