"""Files in the age format (https://age-encryption.org/v1), for backups, exports and imports.

The library, pyrage, turns one whole stream into another in a single call.  Here that call runs in a thread, so that
callers can write or read piece by piece, with a few chunks in memory.  No error quotes a key, which may be a secret.
"""

from __future__ import annotations

import errno
import io
import os
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, cast

from crdtsync.errors import CannotDecrypt, ConfigError, ExtraMissing
from crdtsync.support.extras import install_advice

SUFFIX = ".age"
MAGICS = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----")
HEAD_BYTES = max(map(len, MAGICS))
CHUNK = 1 << 18
IDENTITY_BYTES_MAX = 1 << 20
SECRET_PREFIX = "AGE-SECRET-KEY-"

Keys = Sequence[Any]  # the library's recipients, or its identities


def _library() -> Any:
    try:
        import pyrage
    except ModuleNotFoundError as error:
        hint = install_advice("age")
        raise ExtraMissing("Encrypted files need the package pyrage.", hint=hint) from error
    return pyrage


# ---- keys


def recipients(public_keys: Iterable[str]) -> list[Any]:
    """Parse public keys of age or SSH. Raises ConfigError, ExtraMissing."""
    return [_recipient(key.strip()) for key in public_keys]


def _recipient(key: str) -> Any:
    age = _library()
    try:
        return (age.ssh if key.startswith("ssh-") else age.x25519).Recipient.from_str(key)
    except age.RecipientError:
        what = "is a secret key" if SECRET_PREFIX in key.upper() else "is no public key of age or SSH"
        hint = "Give the one that `age-keygen -y IDENTITY_FILE` prints, which starts with age1."
        raise ConfigError(f"The key to encrypt to {what}.", hint=hint) from None


def identities(files: Iterable[str | os.PathLike[str]]) -> list[Any]:
    """Read the secret keys in files of `age-keygen`, or SSH private keys. Raises ConfigError, ExtraMissing, OSError."""
    return [identity for file in files for identity in _identities_in(Path(file))]


def _identities_in(path: Path) -> list[Any]:
    age = _library()
    hint = "Name the file that `age-keygen -o FILE` wrote, or an SSH private key, in UTF-8 and without a passphrase."
    if SECRET_PREFIX in str(path).upper():
        raise ConfigError("A secret key was given in place of the name of its file.", hint=hint)
    with path.open("rb") as file:
        content = file.read(IDENTITY_BYTES_MAX)
    text = content.decode("utf-8-sig", "replace")
    lines = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    try:
        if lines and lines[0].endswith("PRIVATE KEY-----"):
            return [age.ssh.Identity.from_buffer("".join(f"{line}\n" for line in lines).encode())]
        if lines:
            return [age.x25519.Identity.from_str(line) for line in lines]
    except age.IdentityError:
        pass
    raise ConfigError(f"{path} is no identity file.", hint=hint)


def new_key_pair() -> tuple[Any, Any]:
    """Return a recipient and its identity, which exists only in memory."""
    identity = _library().x25519.Identity.generate()
    return identity.to_public(), identity


def fit(to: Keys, keys: Keys) -> bool:
    """Return whether the identities `keys` open what is encrypted `to` these recipients."""
    age = _library()
    try:
        age.decrypt(age.encrypt(b"", list(to)), list(keys))
    except age.DecryptError:
        return False
    return True


# ---- streams


def is_encrypted(file: BinaryIO) -> bool:
    """Look at the start of a file that can seek, and go back there."""
    head = file.read(HEAD_BYTES)
    file.seek(0)
    return head.startswith(MAGICS)


@contextmanager
def encrypting(file: BinaryIO, to: Keys) -> Iterator[BinaryIO]:
    """Yield a file whose bytes go to `file`, encrypted `to` the recipients. Without any, that is `file` itself.

    If the block raises, `file` does not get its last chunk, so nobody can take it for complete.
    """
    if not to:
        yield file
        return
    age, pipe, output = _library(), _Pipe(), _Watched(file)

    def encrypt() -> None:
        try:
            age.encrypt_io(pipe, output, list(to))
        except BaseException as error:
            pipe.abort(output.error or error)
        else:
            if output.error is not None:  # of the last write, which the library makes as it drops its buffer
                pipe.abort(output.error)

    thread = _start(encrypt)
    try:
        yield cast(BinaryIO, _Plaintext(pipe))
        pipe.finish()
    except BaseException:
        pipe.abort(OSError("The file was abandoned."))
        raise
    finally:
        thread.join()
    pipe.raise_if_aborted()


def decrypting(file: BinaryIO, name: str, keys: Keys) -> BinaryIO:
    """Return the plaintext of `file` as a file that is read once, and closes `file` with itself.

    Every byte is authenticated before it is returned, but only the read that meets the end shows that nothing is
    missing. It raises CannotDecrypt and OSError. `name` is for the errors.
    """
    if not keys:
        raise _needs_identity(name)
    age, pipe, source = _library(), _Pipe(), _Watched(file)

    def decrypt() -> None:
        try:
            age.decrypt_io(source, pipe, list(keys))
        except BaseException as error:
            pipe.abort(source.error or _explained(name, error))
        else:
            pipe.finish()

    thread = _start(decrypt)

    def close() -> None:
        pipe.abort(OSError("The file was closed."))
        thread.join()
        file.close()

    return cast(BinaryIO, io.BufferedReader(_Plaintext(pipe, close), CHUNK))


def open_plaintext(path: str | os.PathLike[str], keys: Keys) -> BinaryIO:
    """Open a file that may be encrypted, to read it once from its start. Raises CannotDecrypt, OSError."""
    file = open(path, "rb")  # noqa: SIM115 - closed by the caller
    try:
        return decrypting(file, os.fspath(path), keys) if is_encrypted(file) else file
    except BaseException:
        file.close()
        raise


@contextmanager
def whole_plaintext(file: BinaryIO, name: str, keys: Keys) -> Iterator[BinaryIO]:
    """Yield `file`, or if it is encrypted all its plaintext, none of which is written to a disk.

    It is for readers that seek, or must not begin a file that is cut short. A pipe counts as encrypted if there are
    `keys`. Raises CannotDecrypt, OSError.
    """
    if not (is_encrypted(file) if file.seekable() else keys):
        yield file
        return
    if not keys:
        raise _needs_identity(name)
    with tempfile.TemporaryFile() as temporary:
        copy = _Spool(temporary)
        source, output = _Watched(file), _Watched(cast(BinaryIO, copy))
        try:
            _library().decrypt_io(source, output, list(keys))
        except Exception as error:
            raise source.error or output.error or _explained(name, error) from None
        if output.error is not None:
            raise output.error
        yield cast(BinaryIO, io.BufferedReader(copy))


def _needs_identity(name: str) -> CannotDecrypt:
    return CannotDecrypt(f"{name} is encrypted, and no identity file was given.")


def _explained(name: str, error: BaseException) -> CannotDecrypt:
    if "no matching keys" in str(error).lower():
        return CannotDecrypt(f"{name} is encrypted to another key than those of the identity file.")
    hint = "Copy it again, or use another copy."
    return CannotDecrypt(f"{name} is cut short or damaged, so it cannot be decrypted ({error}).", hint=hint)


def _start(job: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=job, name="crdtsync-age", daemon=True)
    thread.start()
    return thread


class _Watched:
    """A file for the library, which would turn its errors into texts. It keeps the first, such as a full disk."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.error: BaseException | None = None

    def read(self, size: int) -> bytes:
        return cast(bytes, self._call(self._file.read, size))

    def write(self, data: bytes) -> int:
        return cast(int, self._call(self._file.write, data))

    def flush(self) -> None:
        self._call(self._file.flush)

    def _call(self, method: Callable[..., Any], *arguments: object) -> Any:
        try:
            return method(*arguments)
        except BaseException as error:
            self.error = self.error or error
            raise


class _Spool(io.RawIOBase):
    """Is written from start to end, and then read at any position, which the library cannot do with an age file.

    Each whole chunk goes to `file`, encrypted by itself with a key that exists only in memory. The rest is not stored.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file, self._age = file, _library()
        self._recipient, self._identity = new_key_pair()
        self._offsets, self._rest = [0], bytearray()  # where each chunk begins in `file`, and where the last ends
        self._position, self._last_read = 0, (-1, b"")

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._rest += data
        while len(self._rest) >= CHUNK:
            self._file.write(self._age.encrypt(bytes(self._rest[:CHUNK]), [self._recipient]))
            self._offsets.append(self._file.tell())
            del self._rest[:CHUNK]
        return len(data)

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        position = offset + (0, self._position, (len(self._offsets) - 1) * CHUNK + len(self._rest))[whence]
        if position < 0:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        self._position = position
        return position

    def readinto(self, buffer: Any) -> int:
        number, start = divmod(self._position, CHUNK)
        data = self._chunk(number)[start : start + len(buffer)]
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def _chunk(self, number: int) -> bytes | bytearray:
        if number >= (count := len(self._offsets) - 1):
            return self._rest if number == count else b""
        if self._last_read[0] != number:
            start, end = self._offsets[number : number + 2]
            self._file.seek(start)
            self._last_read = number, self._age.decrypt(self._file.read(end - start), [self._identity])
        return self._last_read[1]


class _Pipe:
    """Hands bytes from one thread to another. After `abort`, both get its error, the reader after what is left."""

    def __init__(self) -> None:
        self._changed, self._buffer = threading.Condition(), bytearray()
        self._is_finished = False
        self._error: BaseException | None = None

    def write(self, data: bytes | memoryview) -> int:
        with self._changed:
            self._changed.wait_for(lambda: len(self._buffer) < CHUNK or self._error)
            self.raise_if_aborted()
            self._buffer += data
            if len(self._buffer) >= CHUNK:  # waking the reader for each line would cost more than encrypting it
                self._changed.notify_all()
        return len(data)

    def read(self, size: int) -> bytes:
        with self._changed:
            self._changed.wait_for(lambda: self._buffer or self._is_finished or self._error)
            if not self._buffer:
                self.raise_if_aborted()
            data = bytes(self._buffer[:size])
            del self._buffer[:size]
            if not self._buffer:
                self._changed.notify_all()
        return data

    def flush(self) -> None:
        """The format has chunks of a fixed size."""

    def finish(self) -> None:
        with self._changed:
            self._is_finished = True
            self._changed.notify_all()

    def abort(self, error: BaseException) -> None:
        with self._changed:
            self._error = self._error or error
            self._changed.notify_all()

    def raise_if_aborted(self) -> None:
        if self._error is not None:
            raise self._error


class _Plaintext(io.RawIOBase):
    """The caller's end of a pipe, as a file that cannot seek."""

    def __init__(self, pipe: _Pipe, on_close: Callable[[], None] = lambda: None) -> None:
        self._pipe, self._on_close, self._position = pipe, on_close, 0

    def readable(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: Any) -> int:
        data = self._pipe.read(len(buffer))
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def write(self, data: Any) -> int:
        written = self._pipe.write(memoryview(data).cast("B"))
        self._position += written
        return written

    def close(self) -> None:
        if not self.closed:
            super().close()
            self._on_close()
