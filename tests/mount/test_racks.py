"""A rack fails and returns, a chunkserver is added, another one is emptied, while programs work."""

import shutil
import subprocess
import threading

import pytest
from tidefs.tests.deploy.racks import Racks
from tidefs.tests.deploy.verifying_writer import VerifyingWriter
from tidefs.tests.mount.drivers import needs_fuse
from tidefs.tests.tidy.packages import ROOT

pytestmark = [pytest.mark.mount, needs_fuse, pytest.mark.slow, pytest.mark.timeout(400)]


class Repeated(threading.Thread):
    """Does a round of work again and again; ``work(number)`` returns what went wrong."""

    def __init__(self, work):
        super().__init__(daemon=True)
        self.rounds = 0
        self.failure = ""
        self._work = work
        self._stop_asked = threading.Event()

    def run(self):
        while not (self._stop_asked.is_set() or self.failure):
            self.failure = self._work(self.rounds)
            self.rounds += 1

    def stop(self):
        self._stop_asked.set()
        self.join()


def unpacking(folder, point):
    """An archive is unpacked and compared with what comes out."""
    archive = folder / "source.tar"
    packed = ["docs", "fs", "metaserver"]
    subprocess.run(["tar", "-cf", archive, "-C", ROOT, *packed], check=True)

    def work(number):
        unpacked = point / f"unpacked-{number}"
        unpacked.mkdir()
        said = "".join(
            run("tar", *command, "-C", unpacked) for command in (["-xf", archive], ["-df", archive])
        )
        shutil.rmtree(unpacked)
        return said

    return work


def fio(point):
    """fio(1) writes blocks with checksums at random places, and verifies them."""

    def work(number):
        job = ["--name=verified", f"--directory={point}", "--size=16m", "--bsrange=4k-256k"]
        checks = ["--rw=randwrite", "--verify=crc32c", "--verify_fatal=1", f"--randseed={number}"]
        return run("fio", "--output-format=terse", *job, *checks, only_if_it_fails=True)

    return work


def run(*command, only_if_it_fails=False):
    """What a program says."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    said = done.stderr + done.stdout
    return "" if only_if_it_fails and done.returncode == 0 else said


def test_applications_notice_nothing_and_copies_end_in_different_racks(
    stage, tidefs_command, wait_until
):
    racks, point = Racks(stage / "cluster", tidefs_command), stage / "mnt"
    racks.build("aabbcc", metaservers=3, capacity="1GiB")
    point.mkdir()
    tidefs_command("mount", racks.folder, point)
    writer = VerifyingWriter(point / "verified")
    writer.prepare()
    repeated = [Repeated(unpacking(stage, point))]
    if shutil.which("fio"):  # it brings half of Ceph along, so it is not installed for this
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
    tidefs_command("chunkserver", "add", racks.folder, "--label", "rack=a")
    wait_until(lambda: racks.chunks_on("chunk-7") > 0)
    tidefs_command("chunkserver", "drain", racks.folder, "chunk-1")
    tidefs_command("chunkserver", "remove", racks.folder, "chunk-1")
    work_goes_on()
    for program in programs:
        program.stop()
    assert not failures()
    wait_until(racks.are_apart)
    tidefs_command("umount", point)
