"""The backup timer under systemd. The servers run on the host, and the backup program is tar."""

import pytest
import tidefs
from tidefs.tests.deploy.recovery_steps import kill
from tidefs.tests.guest.fstab import DATA, SOURCE

INSTALL = f"""mkdir -p /var/store /etc/tidefs /etc/systemd/system/backup-tidefs.timer.d
    echo STORE=/var/store >/etc/tidefs/backup.env
    tidefs install-helpers --backup {SOURCE} -- sh -c 'tar -cf "${{STORE:?}}/{{part}}" .'
    printf '%s\\n' '[Timer]' OnCalendar= OnActiveSec=5s AccuracySec=1s RandomizedDelaySec=0 \\
        Persistent=false >/etc/systemd/system/backup-tidefs.timer.d/soon.conf
    systemctl daemon-reload; systemctl enable backup-tidefs.timer"""
RUN = """rm -f /var/store/*
    systemctl restart backup-tidefs.timer
    until [ -e /var/store/*manifest ]; do sleep 2; done
    while [ $(systemctl show -P MainPID backup-tidefs.service) != 0 ]; do sleep 5; done
    journalctl -u backup-tidefs.service -o cat -n 30
    echo; echo $(systemctl show -P ExecMainStatus backup-tidefs.service) $(ls /var/store)"""


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("guest", ["6.1"], indirect=True)
def test_a_failed_run_shows_in_the_status_until_the_next_one(guest, servers):
    def run():
        return guest.root(RUN).splitlines()[-1]

    def has_failed():
        return "FILE_BACKUP_FAILED" in servers.call("status", servers.directory, check=False).stdout

    with tidefs.connect(servers.directory) as fs:
        fs.put("/large", DATA)
    guest.root(INSTALL)
    assert (run(), has_failed()) == ("0 manifest volume-root", False)
    kill(servers, "chunk-1")
    assert run() == "8 partial-manifest volume-root"
    servers.up()
    assert has_failed()
    assert (run(), has_failed()) == ("0 manifest volume-root", False)
    guest.root("tar -xOf /var/store/volume-root ./large | cmp - <(seq 160000)")
