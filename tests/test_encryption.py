"""The streams of `crdtsync.encryption`, and that they agree with the `age` program."""

import errno
import io
import os
import shutil
import subprocess
import threading

import pyrage
import pytest

from crdtsync import encryption
from crdtsync.errors import CannotDecrypt, ConfigError

AGE_CHUNK = 65_536 + 16


def key_pair(path):
    """Write an identity file as age-keygen does, and return its public key."""
    identity = pyrage.x25519.Identity.generate()
    path.write_text(f"# created: 2027-01-01T00:00:00Z\n# public key: {identity.to_public()}\n{identity}\n")
    return str(identity.to_public())


@pytest.fixture
def keys(tmp_path):
    return encryption.recipients([key_pair(tmp_path / "identity")]), encryption.identities([tmp_path / "identity"])


def encrypted(content, to):
    with encryption.encrypting(target := io.BytesIO(), to) as file:
        file.write(content)
    return target.getvalue()


def read_both_ways(content, keys):
    """What each reader returns, or its error."""

    def streamed():
        return encryption.decrypting(io.BytesIO(content), "f", keys)

    for opened in streamed, lambda: encryption.whole_plaintext(io.BytesIO(content), "f", keys):
        try:
            with opened() as file:
                yield file.read()
        except CannotDecrypt as error:
            yield error.message


@pytest.mark.parametrize("size", [0, 1, 65_536, 1_000_003])
def test_any_size_comes_back(keys, size):
    content = os.urandom(size)
    assert list(read_both_ways(encrypted(content, keys[0]), keys[1])) == [content, content]


def test_it_streams(keys):
    with encryption.encrypting(target := io.BytesIO(), keys[0]) as file:
        for _ in range(64):
            file.write(bytes(1 << 16))
        assert target.tell() > 3 << 20
    target.seek(0)
    with encryption.decrypting(target, "f", keys[1]) as file:
        file.read(1)
        assert target.tell() < 1 << 20
    assert "crdtsync-age" not in [thread.name for thread in threading.enumerate()]


def test_a_reader_can_seek_although_no_plaintext_is_on_disk(keys, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.TemporaryFile", lambda: (tmp_path / "copy").open("w+b"))
    content = b"".join(b"secret %d\n" % number for number in range(50_000))
    with encryption.whole_plaintext(io.BytesIO(encrypted(content, keys[0])), "f", keys[1]) as file:
        assert b"secret" not in (tmp_path / "copy").read_bytes()
        assert file.seek(0, os.SEEK_END) == len(content)
        for start in 2 * encryption.CHUNK - 5, 7, encryption.CHUNK, len(content) - 3, len(content) + encryption.CHUNK:
            assert (file.seek(start), file.read(300_000)) == (start, content[start : start + 300_000])


def test_a_file_that_is_cut_or_changed_anywhere_is_an_error(keys):
    whole = encrypted(bytes(3 * 65_536), keys[0])
    flipped = whole[:70_000] + bytes([whole[70_000] ^ 1]) + whole[70_001:]
    ends = (40, len(whole) - 3 * AGE_CHUNK, len(whole) - AGE_CHUNK, len(whole) - 1)  # also between two chunks
    for content in flipped, whole + b"x", *(whole[:end] for end in ends):
        assert ["cut short or damaged" in each for each in read_both_ways(content, keys[1])] == [True, True]


def test_an_abandoned_file_does_not_pass_for_complete(keys):
    with pytest.raises(KeyError), encryption.encrypting(target := io.BytesIO(), keys[0]) as file:
        file.write(bytes(200_000))
        raise KeyError
    assert ["cut short" in each for each in read_both_ways(target.getvalue(), keys[1])] == [True, True]


@pytest.mark.parametrize("size", [10, 2_000_000])
def test_a_full_disk_is_reported_as_such(keys, size):
    class Full(io.BytesIO):
        def write(self, data):
            raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(OSError, match="No space"), encryption.encrypting(Full(), keys[0]) as file:
        file.writelines([bytes(size), bytes(size)])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_an_identity_file_may_come_from_windows(tmp_path, keys, encoding):
    (tmp_path / "copy").write_text((tmp_path / "identity").read_text() + " \n", encoding, newline="\r\n")
    assert encryption.fit(keys[0], encryption.identities([tmp_path / "copy"]))


def test_an_identity_file_in_another_encoding_is_refused(tmp_path, keys):
    (tmp_path / "copy").write_text((tmp_path / "identity").read_text(), "utf-16")
    with pytest.raises(ConfigError, match="in UTF-8"):
        encryption.identities([tmp_path / "copy"])


def test_a_key_in_the_wrong_place_is_refused_and_not_quoted(tmp_path):
    public, secret = key_pair(tmp_path / "identity"), (tmp_path / "identity").read_text().split()[-1]
    (tmp_path / "public").write_text(public)
    (tmp_path / "damaged").write_text(secret[:-1])
    (tmp_path / "empty").touch()
    mistakes = [(encryption.identities, tmp_path / name) for name in ("public", "damaged", "empty")]
    mistakes += [(encryption.identities, secret), *((encryption.recipients, key) for key in (secret, public[:-1], ""))]
    for parse, value in mistakes:
        with pytest.raises(ConfigError) as raised:
            parse([value])
        assert secret[20:40] not in str(raised.value)


@pytest.mark.parametrize("kind", ["age", "ed25519"])
def test_the_age_program_reads_our_files_and_we_read_its(tmp_path, kind):
    if not shutil.which("age"):
        (pytest.fail if os.environ.get("HUB_TEST_STRICT") else pytest.skip)("age is not installed. Run .ci/servers.")

    def program(*arguments, given=b""):
        return subprocess.run(arguments, input=given, capture_output=True, check=True).stdout

    identity, content = tmp_path / "identity", os.urandom(200_000)
    public = _ssh_key_pair(identity) if kind == "ed25519" else None
    if public is None:
        program("age-keygen", "-o", identity)
        public = program("age-keygen", "-y", identity).decode().strip()
    assert program("age", "-d", "-i", identity, given=encrypted(content, encryption.recipients([public]))) == content
    for form in (), ("--armor",):
        theirs = program("age", "-r", public, *form, given=content)
        assert list(read_both_ways(theirs, encryption.identities([identity]))) == [content, content]


def _ssh_key_pair(path):
    from cryptography.hazmat.primitives import serialization as forms
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    key = Ed25519PrivateKey.generate()
    path.write_bytes(key.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.OpenSSH, forms.NoEncryption()))
    return key.public_key().public_bytes(forms.Encoding.OpenSSH, forms.PublicFormat.OpenSSH).decode() + " me@laptop"
