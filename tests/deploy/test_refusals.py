"""The remedy of a command for which a machine lacks the right."""

from tidefs.fs.messages.refusals import NEEDS_OWNER


def test_a_lack_of_rights_is_not_blamed_on_the_port(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    said = embedded.call("invite", embedded.directory, "beta", "--chunkserver").stdout
    beta = embedded.directory.with_name("beta")
    embedded.call("join", next(word for word in said.split() if "@" in word), beta)
    done = embedded.call("cluster", "prepare", beta, check=False)
    assert done.stderr.strip().endswith(NEEDS_OWNER)
    assert embedded.call("restart", beta).stdout == "restarted chunk-1\n", "that needs no owner"
