"""Sends large frames in pieces, no faster than the peer confirms them.

gRPC delivers a message only when it is complete, and its pings wait behind everything that has been written. On a slow
line, one large frame would therefore look like a dead peer to both ends. Two rules prevent that:

- A piece is a quarter of the window, so both ends hear of each other several times a second. If the last receipt has
  shown that the line takes more in that time, a piece may fill the window, since each costs both ends a call of gRPC.
- The window, which limits the unconfirmed bytes, is what the line has carried in the last round trip plus
  QUEUE_SECONDS. It grows exponentially on a fast line, until frames fit into one piece, and shrinks on an idle one.

While the line is slow, the pieces are also compressed, if both ends have offered that; see `history`.

A piece or a receipt begins with a zero byte, which no protobuf message does. Both ends must have sent OFFER.
"""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple

from crdtsync.errors import BadFrame, OversizedFrame
from crdtsync.transport.history import Compressor, Expander, new_compressor

OFFER = ("crdtsync-pieces", "1")  # in the metadata of the call, and in that of its response
MARK = b"\0"
MORE, LAST, RECEIPT = MARK + b"m", MARK + b"l", MARK + b"r"
COMPRESSED = {MORE: MARK + b"M", LAST: MARK + b"L"}  # the kinds of compressed pieces, by those of plain ones
PLAIN = {compressed: plain for plain, compressed in COMPRESSED.items()}
FORGET = MARK + b"f"  # ends a stream of compressed pieces, so that the receiver frees its history
PIECE_BYTES_MIN = 4096  # a frame up to this size is sent as it is, and gets no receipt
PIECES_PER_WINDOW = 4
QUEUE_SECONDS = 0.5  # how long the data in flight may delay a ping, or other traffic on the line
SLOW_SECONDS = 0.25  # a frame that has been under way for longer delays the messages behind it noticeably
COMPRESS_SECONDS = 10.0  # how long pieces are compressed after a slow frame
FAST_RATE = 8_000_000  # bytes a second; on such a line, a slow frame only shows that a node is busy
FAST_SECONDS = 60.0  # how long a line counts as fast after it has reached that rate


class Unconfirmed(NamedTuple):
    """A piece that awaits its receipt. The times are monotonic seconds."""

    size: int
    sent_at: float
    frame_began_at: float
    bytes_in_flight: int  # when it was sent, including its own


class Splitter:
    """The sending end, which cuts one frame at a time into pieces."""

    def __init__(self, may_compress: bool = False) -> None:
        self.unconfirmed_bytes = 0
        self.frame_bytes = 0  # what the pieces of the latest frame have taken on the line, without their kinds
        self._may_compress = may_compress
        self._compressor: Compressor | None = None
        self._slow_at = self._fast_at = -math.inf
        self._unconfirmed: deque[Unconfirmed] = deque()
        self._confirmed: deque[tuple[float, int]] = deque()  # the time and the bytes of each recent receipt
        self._confirmed_bytes = 0
        self._round_trip = math.inf  # the shortest so far, which includes no queue
        self._rate = 0.0  # bytes a second that the line has carried at least, according to the last recent receipt
        self._rest, self._began_at = memoryview(b""), 0.0

    @property
    def has_more(self) -> bool:
        """Whether a part of the frame has not been taken yet."""
        return bool(self._rest)

    @property
    def is_compressing(self) -> bool:
        """Whether the next piece will be compressed."""
        return self._compressor is not None

    def begin(self, frame: bytes, now: float) -> None:
        """Start on the next frame."""
        self._rest, self._began_at, self.frame_bytes = memoryview(frame), now, 0

    def stop_compressing(self, now: float) -> bool:
        """Free the history if the line is no longer slow. Return whether FORGET must be sent now."""
        if self._compressor is None or self._is_worth_compressing(now):
            return False
        self._compressor = None
        return True

    def has_room(self, now: float) -> bool:
        """Return whether the window allows another piece. If not, a receipt is due."""
        return self.unconfirmed_bytes < self._window(now)

    def take(self, now: float) -> bytes:
        """Return the next piece of the frame."""
        window = self._window(now)
        carried = self._rate * QUEUE_SECONDS / PIECES_PER_WINDOW if self._confirmed else 0
        size = max(window // PIECES_PER_WINDOW, int(min(carried, window - self.unconfirmed_bytes)))
        content, self._rest = self._rest[:size], self._rest[size:] or memoryview(b"")  # an empty slice keeps the frame
        kind = MORE if self._rest else LAST
        if self._compressor is not None:
            kind, content = COMPRESSED[kind], memoryview(self._compressor.compress(content))
        self.frame_bytes += len(content)
        self.unconfirmed_bytes += len(content)
        self._unconfirmed.append(Unconfirmed(len(content), now, self._began_at, self.unconfirmed_bytes))
        return b"".join((kind, content))

    def confirm(self, receipts: bytes, now: float) -> bool:
        """Note the receipts in one gRPC message, and return whether the line is slow. Raises BadFrame."""
        count = len(receipts) // len(RECEIPT)
        if count > len(self._unconfirmed) or receipts != RECEIPT * count:
            raise BadFrame("A receipt is malformed, or confirms a piece that was not sent.")
        pieces = [self._unconfirmed.popleft() for _ in range(count)]
        size = sum(piece.size for piece in pieces)
        self.unconfirmed_bytes -= size
        self._confirmed.append((now, size))
        self._confirmed_bytes += size
        seconds = now - pieces[-1].sent_at
        self._round_trip = min(self._round_trip, seconds)
        self._rate = pieces[-1].bytes_in_flight / seconds if seconds > 0 else math.inf
        if self._rate >= FAST_RATE:
            self._fast_at = now
        if is_slow := now - pieces[0].frame_began_at - self._round_trip >= SLOW_SECONDS:
            self._slow_at = now
            if self._compressor is None and self._is_worth_compressing(now):
                self._compressor = new_compressor()
        return is_slow

    def _is_worth_compressing(self, now: float) -> bool:
        return self._may_compress and now - self._slow_at < COMPRESS_SECONDS and now - self._fast_at > FAST_SECONDS

    def _window(self, now: float) -> int:
        while self._confirmed and self._confirmed[0][0] < now - self._round_trip - QUEUE_SECONDS:
            self._confirmed_bytes -= self._confirmed.popleft()[1]
        return PIECES_PER_WINDOW * PIECE_BYTES_MIN + self._confirmed_bytes


class Joiner:
    """The receiving end, which puts a frame of at most `bytes_max` together."""

    def __init__(self, bytes_max: int, may_expand: bool = False) -> None:
        self.receipts_owed = 0
        self.frame_bytes = 0  # what the pieces of the latest frame have taken on the line, without their kinds
        self._bytes_max, self._may_expand = bytes_max, may_expand
        self._expander: Expander | None = None
        self._contents: list[memoryview] = []
        self._size, self._began_at = 0, 0.0

    def is_slow(self, now: float) -> bool:
        """Return whether a frame is incomplete, and has been for a noticeable time."""
        return bool(self._contents) and now - self._began_at >= SLOW_SECONDS

    def add(self, piece: bytes, now: float) -> bytes | None:
        """Keep a piece, and return the frame if that is complete. Raises BadFrame."""
        if piece == FORGET and self._may_expand:  # the stream may have had no piece, if only small frames followed
            self._expander = None
            return None
        if not self._contents:
            self._size, self._began_at, self.frame_bytes = 0, now, 0
        kind, content = piece[: len(MORE)], memoryview(piece)[len(MORE) :]
        self.frame_bytes += len(content)
        if kind in PLAIN and self._may_expand:
            self._expander = self._expander or Expander()
            kind, content = PLAIN[kind], memoryview(self._expander.expand(content, self._bytes_max - self._size))
        if kind != LAST and (kind != MORE or len(content) < PIECE_BYTES_MIN):
            raise BadFrame(f"A piece of {len(piece)} bytes is too short, or of an unknown kind.")
        self._size += len(content)
        if self._size > self._bytes_max:
            raise OversizedFrame(f"The frame has at least {self._size} bytes; message_bytes_max is {self._bytes_max}.")
        self._contents.append(content)
        self.receipts_owed += 1
        if kind == MORE:
            return None
        contents, self._contents = self._contents, []
        return b"".join(contents)

    def take_receipts(self) -> bytes:
        """Return one gRPC message with the receipts that are owed, or with as many as a small message holds."""
        count = min(self.receipts_owed, PIECE_BYTES_MIN // len(RECEIPT))
        self.receipts_owed -= count
        return RECEIPT * count
