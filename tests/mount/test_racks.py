"""A rack fails and returns, and chunkservers are added and drained, under a workload."""

import shutil

import pytest
from tidefs.tests.deploy.background_work import Repeated, fio, unpacking
from tidefs.tests.deploy.racks import Racks
from tidefs.tests.deploy.verifying_writer import VerifyingWriter

pytestmark = [pytest.mark.mount, pytest.mark.slow, pytest.mark.timeout(400)]


def test_applications_see_no_errors_and_replicas_end_in_different_racks(
    stage, tidefs_command, wait_until
):
    racks, point = Racks(stage / "cluster", tidefs_command), stage / "mnt"
    racks.build("aabbcc", metaservers=3, capacity="1GiB")
    point.mkdir()
    tidefs_command("mount", racks.directory, point)
    writer = VerifyingWriter(point / "verified")
    writer.prepare()
    repeated = [Repeated(unpacking(stage, point))]
    if shutil.which("fio"):  # optional: its package depends on much of Ceph
        repeated.append(Repeated(fio(point)))
    programs = [writer, *repeated]
    for program in programs:
        program.start()

    def failures():
        return [program.failure for program in programs if program.failure]

    def work_goes_on():
        calls, rounds = len(writer.calls), [one.rounds for one in repeated]

        def all_went_on():
            went_on = [one.rounds > before for one, before in zip(repeated, rounds, strict=True)]
            return len(writer.calls) > calls + 100 and all(went_on)

        wait_until(lambda: all_went_on() or failures())
        assert not failures()

    work_goes_on()
    racks.switch_off("b")
    wait_until(lambda: racks.have_three_copies_without("b"))
    work_goes_on()
    racks.switch_on()
    work_goes_on()
    tidefs_command("chunkserver", "add", racks.directory, "--label", "rack=a")
    wait_until(lambda: racks.chunks_on("chunk-7") > 0)
    tidefs_command("chunkserver", "drain", racks.directory, "chunk-1")
    tidefs_command("chunkserver", "remove", racks.directory, "chunk-1")
    work_goes_on()
    for program in programs:
        program.stop()
    assert not failures()
    wait_until(racks.are_apart)
    tidefs_command("umount", point)
