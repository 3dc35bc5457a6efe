"""The watchdog's last resort: it kills a process that stays hung, and names the test."""

import json
import re
import signal
import subprocess
import sys

WATCH_SHORTLY = """
import sys
from tidefs.tests import watchdog
watchdog.CUT_AFTER_S = watchdog.CLEAR_MAX_S = 0.1
watchdog.Watchdog(int(sys.argv[1])).run()
"""


def test_hung_process_is_killed_and_its_test_is_named(tmp_path):
    hanging = subprocess.Popen(["sleep", "1000"])
    try:
        told = [
            {"folder": str(tmp_path)},
            {"test": "harmless", "limit_s": 1_000},
            {"test": ""},
            {"test": "that_one", "limit_s": 0.1},
        ]
        with subprocess.Popen(
            [sys.executable, "-c", WATCH_SHORTLY, str(hanging.pid)],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
        ) as dog:
            dog.stdin.write(b"".join(json.dumps(one).encode() + b"\n" for one in told))
            dog.stdin.flush()
            assert hanging.wait() == -signal.SIGABRT
            said = dog.stderr.read().decode()
        assert re.search(r"watchdog: that_one \(\d+ s\) takes too long", said)
        assert re.search(r"that_one \(\d+ s\) does not end", said)
        assert "harmless" not in said
    finally:
        hanging.kill()
        hanging.wait()
