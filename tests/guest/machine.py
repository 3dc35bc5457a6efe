"""A Debian guest under QEMU's software emulation, which runs scripts from a serial line."""

import base64
import json
import select
import shlex
import socket
import subprocess

from tidefs.tests.guest.disks import DISKS, VENV, call
from tidefs.tests.waiting import wait_until

MASKED = """
    getty.target timers.target e2scrub_reap systemd-udevd systemd-udev-trigger systemd-binfmt
    systemd-udevd-control.socket systemd-udevd-kernel.socket systemd-networkd systemd-sysusers
    systemd-networkd.socket systemd-networkd-wait-online systemd-network-generator modprobe@drm
    modprobe@dm_mod modprobe@loop modprobe@configfs modprobe@efi_pstore dev-hugepages.mount
    sys-kernel-debug.mount sys-kernel-tracing.mount systemd-random-seed"""
"""Units that only lengthen the boot. With fixed addresses (norandmaps), the emulator can also reuse
its translated code from one process to the next."""
OPTIONS = """root=/dev/vda rw console=ttyS0 quiet panic=-1 mitigations=off norandmaps net.ifnames=0
    init_on_alloc=0 cryptomgr.notests no_timer_check tsc=reliable systemd.show_status=1"""
LOGIN = "ssh -q -o NoHostAuthenticationForLocalhost=yes -o KexAlgorithms=curve25519-sha256"


class Guest:
    """``directory`` gets the changes to the system disk, and the console with all scripts."""

    def __init__(self, kernel, directory):
        self.kernel, self._directory = kernel, directory
        base = "-F", "raw", "-b", DISKS / "system"
        call("qemu-img", "create", "-f", "qcow2", *base, directory / "system")

    def boot(self, *devices):
        options = [*OPTIONS.split(), *(f"systemd.mask={unit}" for unit in MASKED.split())]
        (agent, serial), (monitor, qmp) = socket.socketpair(), socket.socketpair()
        command = [
            "qemu-system-x86_64",
            "-accel",
            "tcg",
            "-m",
            "2G",
            "-cpu",
            "qemu64,+rdrand",
            "-nodefaults",
            "-display",
            "none",
            "-no-reboot",
            "-nic",
            "tap,ifname=tap0,script=no,downscript=no,model=virtio-net-pci",
            "-kernel",
            DISKS / f"vmlinuz-{self.kernel}",
            "-append",
            " ".join(options),
            "-initrd",
            DISKS / f"initrd.img-{self.kernel}",
            "-drive",
            "if=virtio,format=qcow2,cache=unsafe,file=system",
            "-drive",
            f"if=virtio,format=raw,readonly=on,file={DISKS / 'tidefs'}",
            "-chardev",
            "file,id=console,append=on,path=console",
            "-serial",
            "chardev:console",
            "-chardev",
            f"socket,id=agent,fd={serial.fileno()}",
            "-serial",
            "chardev:agent",
            "-chardev",
            f"socket,id=qmp,fd={qmp.fileno()}",
            "-mon",
            "qmp,mode=control",
            *devices,
        ]
        with agent, serial, monitor, qmp:
            self._serial = agent.fileno()
            kept = serial.fileno(), qmp.fileno()
            self._emulator = subprocess.Popen(command, cwd=self._directory, pass_fds=kept)
            self._agent, self._monitor = agent.makefile("rwb"), monitor.makefile("rwb")
        self._order("qmp_capabilities")
        assert self._agent.readline() == b"ready\n"

    def _order(self, command):
        self._monitor.write(json.dumps({"execute": command}).encode() + b"\n")
        self._monitor.flush()
        return next(one["return"] for one in map(json.loads, self._monitor) if "return" in one)

    def _log(self, text):
        with (self._directory / "console").open("a") as console:
            console.write(f"{text}\n")

    def _send(self, script):
        self._log(f"$ {script}")
        self._agent.write(base64.b64encode(script.encode()) + b"\n")
        self._agent.flush()

    def _result(self):
        code, _, encoded = self._agent.readline().partition(b" ")
        output = base64.b64decode(encoded).decode(errors="replace")
        self._log(output)
        assert code == b"0", f"exit code {code}: {output}"
        return output

    def root(self, script):
        """Run a script whose commands must all succeed, and return its output."""
        self._send(script)
        return self._result()

    def ann(self, script):
        """Like ``root``, in a new login session."""
        return self.root(as_ann(script))

    def reboot(self, last_script=""):
        """Shut down at once after a script, and return its output."""
        output = self.root(f"{last_script}\nsystemd-run -q --no-block systemctl reboot")
        assert self._emulator.wait() == 0
        self.cut_power()
        self.boot()
        return output

    def cut_power(self):
        """The page cache is lost, but no write that has reached the virtual disk."""
        self._emulator.kill()
        self._emulator.wait()
        self._agent.close()
        self._monitor.close()

    def suspend(self, meanwhile):
        """Suspend to RAM, and wake after a function has returned."""
        self._send("systemctl start suspend.target")

        def is_asleep():
            assert not select.select([self._serial], [], [], 0)[0], self._result()
            return self._order("query-status")["status"] == "suspended"

        wait_until(is_asleep)
        meanwhile()
        self._order("system_wakeup")
        self._result()


def as_ann(script):
    return f"{LOGIN} ann@localhost {shlex.quote(f'set -e; {script}')}"


def python(code):
    return f"{VENV}/bin/python -c {shlex.quote(code)}"
