"""Runs the user's commands that inject and repair a fault."""

import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress

from ...terminal.exits import Exit, Failure
from .process_group import OUTPUT_END_BYTES, ending, with_output

COMMAND_MAX_S = 40
"""Both commands and the fault between them must fit into ``fault_schedule.REPAIR_MAX_S``."""


def run_user_command(command: str, environment: Mapping[str, str]) -> None:
    """Run a shell command. Raises Failure unless it exits with 0 in time.

    A server that the command starts must outlive the test. The command therefore has a session of
    its own, writes to a file instead of a pipe, and needs an ``environment`` without the janitor's
    marker.
    """
    with tempfile.TemporaryFile() as file:
        process = subprocess.Popen(
            ["sh", "-c", command],
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            env=environment,
            start_new_session=True,
        )
        try:
            if process.wait(COMMAND_MAX_S) == 0:
                return
            sentence = f"`{command}` failed ({ending(process.returncode)})."
        except subprocess.TimeoutExpired:
            with suppress(PermissionError, subprocess.TimeoutExpired):  # sudo, or a blocked mount
                os.killpg(process.pid, signal.SIGKILL)
                process.wait(1)
            sentence = f"`{command}` did not finish in {COMMAND_MAX_S} s."
        offset = max(0, os.fstat(file.fileno()).st_size - OUTPUT_END_BYTES)
        output = os.pread(file.fileno(), OUTPUT_END_BYTES, offset).decode(errors="replace")
    raise Failure(Exit.FAILURE, with_output(sentence, output))
