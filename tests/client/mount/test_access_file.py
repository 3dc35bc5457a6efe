"""The file of the access log: rotation, and the limit of the buffer."""

import os

import pytest
import trio
from tidefs.client.mount import access_log
from tidefs.client.mount.access_log import AccessFile, AccessLog
from tidefs.client.servers.counters import Counters


@pytest.fixture
def path(tmp_path):
    return tmp_path / "log"


@pytest.fixture
def file(path):
    path.write_bytes(b"earlier\n")
    file = AccessFile(str(path), "/mnt")
    yield file
    file.close()


@pytest.mark.parametrize(
    "rotate",
    [
        os.unlink,
        lambda path: os.truncate(path, 0),
        lambda path: path.rename(path.with_suffix(".1")),
        lambda path: (path.rename(path.with_suffix(".1")), path.touch()),
    ],
    ids=["remove", "truncate", "rename", "rename-and-create"],
)
def test_lines_follow_a_rotation(file, path, rotate):
    file.append(b"one\n")
    assert path.read_bytes() == b"earlier\none\n"
    rotate(path)
    assert file.append(b"two\n") == (0, "")
    assert path.read_bytes() == b"two\n"


def test_a_link_in_place_of_the_file_is_not_followed(file, path):
    path.unlink()
    path.symlink_to("other")
    assert file.append(b"one\ntwo\n")[0] == 2
    assert not path.with_name("other").exists()


async def test_the_buffer_is_bounded_and_written_at_the_end(path, monkeypatch, caplog):
    monkeypatch.setattr(access_log, "BUFFER_MAX_BYTES", 50)
    monkeypatch.setattr(access_log, "LAST_WRITE_TIMEOUT_S", float("inf"))
    counters = Counters()
    log = AccessLog(AccessFile(str(path), "/mnt"), counters)
    for _ in range(100):
        log.add("line\n")
    with trio.move_on_after(0):
        await log.write_forever()
    assert path.read_text() == "line\n" * 10
    assert counters.access_log_lost_lines == 90
    assert [record.getMessage().partition(": ")[2] for record in caplog.records] == [
        f"{access_log.TOO_SLOW}; lines lost so far: 1",
        "90 lines were lost in total",
    ]
