"""``-o append=close`` on real mounts."""

import pytest


@pytest.mark.ci
@pytest.mark.mount
def test_a_takeover_retains_the_option(embedded):
    first = embedded.mount("first", "--mode=afs", "-oappend=close")
    second = embedded.mount("second", "--mode=afs")
    (first / "x").write_text("ab")
    with (first / "x").open("ab", buffering=0) as file:
        file.write(b"c")
        embedded.call("mount", embedded.directory, first, "--takeover")
        file.write(b"d")
        assert ((first / "x").read_text(), (second / "x").read_text()) == ("abcd", "ab")
    with (first / "x").open("ab", buffering=0) as file:
        file.write(b"e")
        assert (second / "x").read_text() == "abcd"
    assert (second / "x").read_text() == "abcde"
