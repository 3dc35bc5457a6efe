"""The messages, the token and the options of a takeover."""

import os
import socket
import struct
from types import SimpleNamespace

import msgspec
import pytest
import trio
from tidefs.client.mount.takeover.channel import (
    ClosedError,
    Offer,
    Proceed,
    Refusal,
    TakeoverChannel,
    new_token,
    take_token,
)
from tidefs.client.mount.takeover.options import (
    export_options,
    inherit_options,
    inherit_words,
)
from tidefs.client.mount.takeover.predecessor import Predecessor
from tidefs.client.options import given_fields, parse_options
from tidefs.client.wholefile.cache_dir import earlier_directory, parent_directory
from tidefs.fs.errors import Code, TideError
from tidefs.fs.releases import THIS_RELEASE
from tidefs.fs.rpc.handshake import PROTOCOL_VERSION


@pytest.fixture
def ends():
    """A socket, and the channel at its other end."""
    raw, other = socket.socketpair()
    with raw, TakeoverChannel(other) as channel:
        yield raw, channel


def frame(message, number=PROTOCOL_VERSION, release=THIS_RELEASE, descriptors=()):
    body = msgspec.msgpack.encode(
        {"format": number, "descriptors": descriptors, "message": message, "release": release}
    )
    return struct.pack(">I", len(body)) + body


async def test_an_unknown_field_is_ignored(ends):
    ends[0].sendall(frame({"type": "proceed", "is_detached": True, "later": 1}))
    assert await ends[1].receive(Proceed) == (Proceed(True), {})


@pytest.mark.parametrize(
    ("sent", "said"),
    [
        (frame({"type": "other"}, PROTOCOL_VERSION + 1, "9.1"), "use the command of release 9.1"),
        (frame(Proceed(True), 2, ""), "mount release 0.7 or older; .* unmount, and mount again"),
        (frame({"type": "proceed"}), "cannot be read"),
        (b"\0\0\0\2\xc1\xc1", "cannot be read"),
        (frame(Proceed(True), descriptors=["device"]), "did not arrive"),
        (frame(Refusal(Code.BUSY, "not now")), "not now"),
    ],
)
async def test_an_unusable_message_is_an_error(ends, sent, said):
    ends[0].sendall(sent)
    with pytest.raises(TideError, match=said):
        await ends[1].receive(Proceed)


async def test_a_successor_answers_in_the_version_of_an_older_predecessor(ends, monkeypatch):
    monkeypatch.setattr(f"{TakeoverChannel.__module__}.PROTOCOL_VERSION", PROTOCOL_VERSION + 1)
    ends[0].sendall(frame(Proceed(True)))
    await ends[1].receive(Proceed)
    ends[1].send(Proceed(False), {}, trio.current_time() + 5)
    assert msgspec.msgpack.decode(ends[0].recv(1000)[4:])["format"] == PROTOCOL_VERSION


async def test_a_partial_message_is_not_used(ends):
    ends[0].sendall(frame(Proceed(True))[:-1])
    ends[0].close()
    with pytest.raises(ClosedError):
        await ends[1].receive(Proceed)


async def test_sending_ends_at_the_deadline_if_nobody_reads(ends):
    with pytest.raises(ClosedError):
        ends[1].send(Refusal(0, "x" * (8 << 20)), {}, trio.current_time() + 0.01)


async def test_exactly_one_holder_gets_a_passed_token(ends):
    token = new_token()
    TakeoverChannel(ends[0]).send(Proceed(False), {"token": token}, trio.current_time())
    passed = (await ends[1].receive(Proceed))[1]["token"]
    assert not os.get_inheritable(passed)
    assert [take_token(passed), take_token(token), take_token(passed)] == [True, False, False]
    os.close(token)
    os.close(passed)


async def test_another_user_gets_no_offer(ends, monkeypatch):
    monkeypatch.setattr(TakeoverChannel, "peer", SimpleNamespace(pid=1, uid=os.geteuid() + 1))
    await Predecessor(SimpleNamespace(clients=None))._answer(ends[1])
    with pytest.raises(TideError, match="may not take over"):
        await TakeoverChannel(ends[0]).receive(Offer)


# --- options


def offer_of(*words, has_cache=True):
    options = parse_options(words)
    return SimpleNamespace(
        options=msgspec.msgpack.decode(msgspec.msgpack.encode(export_options(options))),
        words=words,
        cache_parent=parent_directory(options.cache_directory),
        cache_locks={"afs": (1, 1)} if has_cache else {},
    )


def inherited(offer, *words):
    return inherit_options(offer, parse_options(words), given_fields(words))


@pytest.mark.parametrize(
    "words",
    [
        (),
        ("mode=coda", "volume=v", "soft", "cache_dir=/c", "on_conflict=echo a", "metrics=[::1]:9"),
        ("inotify=off", "driver=kernel", "noatime", "ro", "allow_self"),
        ("inotify=/a:/b", "fsync=local", "writeback=off", "access_log=/log"),
        ("snapshot=/a@b",),
        ("mode=afs", "append=close"),
    ],
)
def test_options_are_inherited_and_may_be_repeated(words):
    offer = offer_of(*words)
    assert inherited(offer) == inherited(offer, *words) == parse_options(words)
    assert inherit_words(offer, ()) == inherit_words(offer, words) == words


def test_unsafe_defaults_of_an_earlier_release_are_not_inherited():
    offer = offer_of(has_cache=False)
    offer.options["fsync_publishes"] = False
    offer.cache_parent = parent_directory(earlier_directory())
    assert inherited(offer) == parse_options([])


def test_a_given_option_replaces_the_inherited_one():
    offer = offer_of("soft", "timeout=5s", "noexec")
    assert inherited(offer, "hard") == parse_options(["noexec"])
    assert inherit_words(offer, ("hard", "noexec")) == ("noexec", "hard")


def test_the_time_of_appends_cannot_change_and_is_prompt_unless_offered():
    with pytest.raises(TideError, match=r"has append=close.* to append=prompt: omit"):
        inherited(offer_of("mode=afs", "append=close"), "append=prompt")
    offer = offer_of("mode=afs")
    del offer.options["append_time"]
    assert inherited(offer) == parse_options(["mode=afs"])


def test_repeating_a_default_changes_nothing():
    options = inherited(offer_of(), "mode=strict", "driver=kernel", "rw")
    assert options == parse_options([])


@pytest.mark.parametrize(
    ("word", "current"),
    [
        ("mode=nfs", "mode=strict"),
        ("volume=v", "no volume"),
        ("ro", "rw"),
        ("noatime", "relatime"),
        ("driver=pyfuse3", "driver=kernel"),
        ("cache_dir=/other", "cache_dir="),
    ],
)
def test_an_option_that_the_mount_depends_on_cannot_change(word, current):
    with pytest.raises(TideError, match=f"has {current}.* to {word}: omit"):
        inherited(offer_of(), word)


def test_the_default_cache_directory_is_that_of_the_predecessor(monkeypatch, tmp_path):
    offer = offer_of("mode=afs")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert inherited(offer).cache_directory == offer.cache_parent
