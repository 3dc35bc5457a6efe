"""Which replies to ``Renew`` an identity accepts, and how it stores them."""

import pytest
from msgspec.structs import replace
from tidefs.fs.access import identity_files
from tidefs.fs.access.identity_files import IdentityFiles
from tidefs.fs.access.trust import TrustState, succession_statement, trust_statement, wanted_stage
from tidefs.fs.errors import TideError
from tidefs.fs.messages.authority import Phase, Renewal, Succession, Trust
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.fs.ports.network import Principal
from tidefs.fs.tls.certificates import (
    examine,
    issue,
    key_id,
    new_authority,
    new_key,
    public_key_of,
    sign,
)

OLD, NEW, FOREIGN = (new_authority(name) for name in ("old", "new", "foreign"))
KEY, SERVER_KEY = new_key(), new_key()
LAPTOP, SERVER = Principal("c", CLIENT, 7), Principal("c", CHUNKSERVER, 9)
PINS = [key_id(SERVER, public_key_of(SERVER_KEY))]


def certificate(authority, principal=LAPTOP, key=KEY):
    return issue(authority, principal, public_key_of(key))


def reply(phase, *authorities, issuer=None, vouching=OLD):
    newest = authorities[-1]
    trust = Trust(phase, [one.certificate for one in authorities], PINS if phase else [])
    signature = sign(vouching.key, succession_statement(newest.certificate))
    return Renewal(
        trust,
        sign(newest.key, trust_statement(trust)),
        [] if newest is OLD else [Succession(newest.certificate, signature)],
        certificate(issuer) if issuer else b"",
    )


START = TrustState(certificate(OLD), [OLD.certificate], [])
STEPS = [
    reply(Phase.PINNING, OLD),
    reply(Phase.TRUSTING, OLD, NEW),
    reply(Phase.REISSUING, OLD, NEW, issuer=NEW),
    reply(Phase.STEADY, NEW, issuer=NEW),
]


@pytest.mark.parametrize("first", range(len(STEPS)))
def test_each_reply_completes_its_phase_whatever_was_missed(first):
    standing = START
    for step in STEPS[first:]:
        standing = standing.after(step)
        assert standing.stage() == wanted_stage(step.trust)


@pytest.mark.parametrize("last", range(len(STEPS)))
def test_a_replayed_reply_undoes_nothing(last):
    standing = START.after(STEPS[last])
    earlier = [reply(Phase.STEADY, OLD, issuer=OLD), *STEPS[:last]]
    if last > 1:
        earlier.append(reply(Phase.TRUSTING, OLD, NEW, issuer=OLD))
    for step in earlier:
        try:
            after = standing.after(step)
        except TideError:
            continue
        assert after == standing


@pytest.mark.parametrize(
    ("standing", "forged"),
    [
        (START, reply(Phase.STEADY, FOREIGN, issuer=FOREIGN, vouching=FOREIGN)),
        (START, replace(STEPS[1], trust=STEPS[3].trust)),
        (START, replace(STEPS[3], certificate=certificate(NEW, key=SERVER_KEY))),
        (START, replace(STEPS[3], certificate=certificate(FOREIGN))),
        (START.after(STEPS[1]), reply(Phase.STEADY, FOREIGN, issuer=FOREIGN)),
        (START.after(STEPS[3]), reply(Phase.TRUSTING, NEW, FOREIGN)),
    ],
    ids=[
        "unrelated",
        "unsigned",
        "other key",
        "other issuer",
        "old key meanwhile",
        "old key later",
    ],
)
def test_a_forged_reply_is_refused(standing, forged):
    with pytest.raises(TideError):
        standing.after(forged)


def test_the_old_authority_vouches_only_for_pinned_servers_and_finally_for_none():
    def admits(step, *arguments):
        presented = examine(certificate(*arguments), [OLD.certificate, NEW.certificate])
        return START.after(step).admits(presented)

    for step in STEPS[:3]:
        assert admits(step, OLD, SERVER, SERVER_KEY)
        assert not admits(step, OLD, SERVER, KEY)
        assert not admits(step, OLD, SERVER._replace(role=METASERVER), SERVER_KEY)
    assert not admits(STEPS[3], OLD, SERVER, SERVER_KEY)
    assert not admits(STEPS[3], OLD)
    assert admits(STEPS[3], NEW, SERVER, KEY)


@pytest.mark.parametrize("step", STEPS[2:], ids=["reissuing", "retired"])
@pytest.mark.parametrize("written", range(2))
def test_an_interrupted_renewal_is_completed_by_the_next(tmp_path, monkeypatch, step, written):
    (tmp_path / "key.pem").write_bytes(KEY)
    (tmp_path / "certificate.pem").write_bytes(START.certificate)
    (tmp_path / "authority.pem").write_bytes(OLD.certificate)
    files, write, left = IdentityFiles(tmp_path, tmp_path), identity_files._replace, [0] * written

    def failing(path, content):
        if not left:
            raise OSError(28, "No space left on device", path)
        left.pop()
        write(path, content)

    with monkeypatch.context() as patch:
        patch.setattr(identity_files, "_replace", failing)
        with pytest.raises(TideError, match="No space left"):
            files.apply(step)
    assert files.request().stage != wanted_stage(step.trust)
    assert files.apply(step)
    assert files.request().stage == wanted_stage(step.trust)
    assert not files.apply(step)
