"""The last check of a stress test finds a chunk file, and passes once its file is deleted."""

import tidefs
import trio
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.fstest.stress import chunk_leaks
from tidefs.deploy.fstest.stress.model import Verdict
from tidefs.deploy.local_cluster.data_directories import DATA
from tidefs.fs.limits import MIB
from tidefs.fs.messages.hello import CHUNKSERVER


def test_a_chunk_file_is_a_violation_until_its_file_is_deleted(make_cluster, monkeypatch):
    directory = make_cluster().directory
    target = Target(str(directory))
    [member] = target.cluster.file.of(CHUNKSERVER)
    data = {member.name: target.cluster.member_directory(member) / DATA}
    with tidefs.connect(directory) as fs, fs.open("/file", "wb") as file:
        file.write(b"a" * MIB)
    with monkeypatch.context() as impatient:
        impatient.setattr(chunk_leaks, "DELETED_MAX_S", 0)
        found = trio.run(chunk_leaks.check_no_chunks, target, data)
    assert (found.verdict, found.count) == (Verdict.VIOLATED, 1)
    assert member.name in found.detail
    with tidefs.connect(directory) as fs:
        fs.remove("/file")
    assert trio.run(chunk_leaks.check_no_chunks, target, data).verdict is Verdict.PASSED
