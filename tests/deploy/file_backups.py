"""Runs the manual's commands for file backups, and examines their outcome."""

import os
import re

from tidefs.client.mount.status_file import runtime_directory
from tidefs.deploy.admin.recovery.file_backup import PREFIX
from tidefs.tests.docs.shell import assert_all_succeeded, run_in_shell
from tidefs.tests.tidy.packages import ROOT


def of_manual(heading):
    page = (ROOT / "docs/recipes/back-up.md").read_text()
    return re.search(rf"### {heading}\n.*?```sh\n(.*?)```", page, re.S)[1].splitlines()


def follow(commands, stage):
    results = run_in_shell(commands, stage)
    assert not results[-1].status, results[-1].output
    assert_all_succeeded(commands, results)
    return results[-1].output


def has_failed(connection):
    return "FILE_BACKUP_FAILED" in {alert.name for alert in connection.status().alerts}


def leftovers(connection):
    snapshots = [one for one in connection.list_snapshots() if one.name.startswith(PREFIX)]
    directory = runtime_directory() / f"backup-{connection.status().cluster}"
    return [*snapshots, *os.listdir(directory)]


def back_up(cluster, script):
    command = "sh", "-c", script, "{part}"
    return cluster.call("backup", "run", cluster.directory, "--", *command, check=False)
