"""The routes of the pages Files and Trash, without a browser."""

import http.client
import os
import re
import signal
from pathlib import Path

import pytest
import tidefs
from tidefs import admin
from tidefs.tests.deploy.dashboard.running import Dashboard
from tidefs.tests.waiting import wait_until

MIB = 2**20


def url(route, path, **more):
    return f"/api/files/{route}?path={path}" + "".join(f"&{key}={more[key]}" for key in more)


def peak_bytes(dashboard):
    status = Path(f"/proc/{dashboard.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def sessions(dashboard, live):
    return [one for one in admin.list_clients(live.directory) if one.pid == dashboard.process.pid]


@pytest.mark.parametrize("data", [b"", b"<html><script>alert(1)</script>"])
def test_a_file_is_served_only_as_a_download(read_only, fs, root, data):
    fs.put("a\r\nSet-Cookie: b.html", data)
    before = fs.stat("a\r\nSet-Cookie: b.html")
    reply = read_only.get(url("download", f"{root}/a%0d%0aSet-Cookie:%20b.html"))
    assert (reply.status, reply.body) == (200, data)
    names = ("content-type", "content-disposition", "x-content-type-options", "set-cookie")
    assert [reply.headers[name] for name in names] == [
        "application/octet-stream",
        "attachment; filename*=UTF-8''a__Set-Cookie%3A%20b.html",
        "nosniff",
        None,
    ]
    assert "sandbox" in reply.headers.get_all("content-security-policy")
    assert fs.stat("a\r\nSet-Cookie: b.html") == before


def test_bad_requests_are_refused_with_their_cause(dashboard, read_only, fs, root):
    fs.put("file", b"data")
    fs.symlink("file", "link")
    for request, status, cause in (
        (url("download", f"{root}/link"), 409, "follows no symbolic link"),
        (url("download", root), 409, "Is a directory"),
        (url("download", f"{root}/none"), 404, "No such file"),
        (url("readable", f"{root}/none"), 404, "No such file"),
        (url("entry", f"{root}/../x"), 400, "contains '..'"),
        (url("entry", "/a%00"), 400, "null character"),
        (url("entry", root, after="x"), 400, "after must be a whole number"),
        (url("entry", root, after=2**64), 400, "after must be a whole number"),
        (url("entry", "/", volume="none"), 404, "no such volume"),
        (url("trash", "/", volume="none"), 404, "none"),
        (url("versions", "/", skip=-1), 400, "skip must be"),
    ):
        reply = read_only.get(request)
        assert (reply.status, cause in reply.json()["error"]) == (status, True), reply
    fs.create_snapshot("/", "one")
    fs.put("file", b"new")
    asked = {"directory": root, "snapshot": "one", "entry": "file"}
    assert read_only.post("/api/files/restores/snapshot", asked | {"replace": True}).status == 403
    assert dashboard.post("/api/files/restores/snapshot", asked | {"force": True}).status == 400
    assert "exists" in dashboard.post("/api/files/restores/snapshot", asked).json()["error"]
    assert fs.read_bytes("file") == b"new"


def test_a_change_at_the_end_of_a_download_shortens_the_response(read_only, fs, root):
    fs.put("file", b"x" * MIB)
    fs.truncate("file", 15 * MIB)  # less than the distance between two checks
    with read_only.response("GET", url("download", f"{root}/file")) as response:
        with fs.open("file", "r+b") as file:
            file.write(b"y")
        with pytest.raises(http.client.IncompleteRead):
            response.read()


def test_a_read_error_shortens_the_response(read_only, fs, root):
    fs.put("file", b"")
    fs.truncate("file", 2**30)
    fs.create_snapshot("/", "one")
    with read_only.response("GET", url("download", f"{root}/.snapshots/one/file")) as response:
        fs.remove_snapshot("/", "one", yes=True)
        with pytest.raises(http.client.IncompleteRead):
            response.read()


def test_a_download_needs_constant_memory_and_ends_with_its_reader(read_only, live, fs, root):
    fs.put("huge", b"")
    fs.truncate("huge", 2**40)
    with read_only.response("GET", url("download", f"{root}/huge")) as response:
        before = peak_bytes(read_only)
        for _ in range(300):
            assert len(response.read(MIB)) == MIB
        assert peak_bytes(read_only) - before < 120 * MIB
        assert [one.leases for one in sessions(read_only, live)] == [0]
        read_only.process.send_signal(signal.SIGSTOP)
        try:
            fs.remove("huge")
        finally:
            read_only.process.send_signal(signal.SIGCONT)
    wait_until(lambda: not sessions(read_only, live))


def test_holes_are_not_shown_as_chunks_without_replicas(read_only, fs, root):
    with fs.open("file", "wb") as file:
        file.seek(64 * MIB)
        file.write(b"x" * MIB)
    [chunk] = read_only.get(url("entry", f"{root}/file")).json()["chunks"]
    assert (chunk["index"], chunk["length"], len(chunk["replicas"])) == (1, MIB, 1)


@pytest.mark.requires("users")
def test_a_limited_access_reads_and_restores_only_its_own_files(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.call("access", "enable", cluster.directory, "--address", "127.0.0.1")
    with tidefs.connect(cluster.directory) as whole:
        for name, owner in (("ann", 1001), ("bob", 1002)):
            whole.mkdir(name, 0o700)
            whole.put(f"{name}/file", b"old")
            for path in (name, f"{name}/file"):
                whole.chown(path, owner, owner)
            whole.create_snapshot(name, "one")
            whole.put(f"{name}/file", b"new")
        said = cluster.call("access", "add", cluster.directory, "ann", "--user", "1001:1001").stdout
        source = re.search(r"tidefs mount (\S+)", said)[1]
        keyring = os.environ | {"XDG_CONFIG_HOME": str(tmp_path / "keyring")}
        with Dashboard(source, "--allow-changes", env=keyring) as limited:
            names = [one["name"] for one in limited.get(url("entry", "/")).json()["entries"]]
            assert names == ["ann", "bob"]
            assert "no_clients" in limited.get(url("entry", "/ann/file")).json()
            assert len(limited.get(url("versions", "/ann/file")).json()["versions"]) == 1
            for route, path in (("entry", "/bob"), ("download", "/bob/file")):
                assert limited.get(url(route, path)).status == 403
            deleted = limited.get(url("trash", "/")).json()["entries"]
            assert [one["path"] for one in deleted] == ["/ann/file"]
            for name, state in (("ann", "done"), ("bob", "failed")):
                asked = {"directory": f"/{name}", "snapshot": "one", "replace": True}
                job = limited.post("/api/files/restores/snapshot", asked).json()
                while job["state"] == "running":
                    [job] = limited.get("/api/files/restores").json()[-1:]
                assert job["state"] == state, job
        assert [whole.read_bytes(f"{name}/file") for name in ("ann", "bob")] == [b"old", b"new"]
