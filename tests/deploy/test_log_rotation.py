"""The log file of a server has a bound."""

import subprocess
import sys

from tidefs.deploy.local_cluster.processes import last_log_line
from tidefs.fs.limits import LOG_FILE_MAX_BYTES
from tidefs.fs.process.log_rotation import PATH_VARIABLE

PROGRAM = f"""
import logging
from tidefs.fs.process.process import set_up_diagnostics
set_up_diagnostics()
for number in range(11):
    logging.info("line-%d %s", number, "." * {LOG_FILE_MAX_BYTES // 4})
"""


def run_into(log):
    with log.open("ab") as output:
        subprocess.run([sys.executable, "-c", PROGRAM], stdout=output, stderr=output, check=True)


def numbers_in(log):
    return [int(word[5:]) for word in log.read_text().split() if word.startswith("line-")]


def test_a_full_log_replaces_the_previous_one(tmp_path, monkeypatch):
    monkeypatch.setenv(PATH_VARIABLE, str(tmp_path / "log"))
    run_into(tmp_path / "log")
    found = {log.name: numbers_in(log) for log in tmp_path.glob("log*")}
    assert found == {"log.1": [4, 5, 6, 7], "log": [8, 9, 10]}


def test_a_file_that_the_user_has_chosen_is_not_renamed(tmp_path):
    run_into(tmp_path / "log")
    assert numbers_in(tmp_path / "log") == list(range(11))


def test_the_cause_of_a_failed_start_is_found_after_a_rotation(tmp_path):
    (tmp_path / "log").write_text("tidefs: the cause\n")
    assert last_log_line(tmp_path / "log", LOG_FILE_MAX_BYTES) == "the cause"


def test_a_server_of_a_cluster_directory_rotates_its_log(make_cluster):
    cluster = make_cluster()
    cluster.down()
    log = cluster.directory / "meta-1" / "log"
    with log.open("ab") as file:
        file.truncate(LOG_FILE_MAX_BYTES)
    cluster.up()
    assert log.with_suffix(".1").stat().st_size > LOG_FILE_MAX_BYTES
    assert "listening on" in log.read_text()
    assert log.stat().st_size < LOG_FILE_MAX_BYTES
