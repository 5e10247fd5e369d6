"""Frames: encode, sign and decode commands.

Headers are JSON. Servers with ``rocketmq.serialize.type=ROCKETMQ`` answer with binary ones.

Sources: RemotingCommand, RocketMQSerializable and NettyDecoder of RocketMQ's remoting module.
"""

import base64
import hmac
import json
import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import Protocol

from rmqkit.errors import FrameTooLargeError, UsageError, WireError

MAX_FRAME_BYTES = 16_777_216
"""NettyDecoder.FRAME_MAX_LENGTH: the peer closes a connection that sends more."""

CLIENT_VERSION = 401
"""MQVersion ordinal of V4_9_4. Brokers from 4.5.1 to 5.3.2 accept it, and proxies do not answer it with GO_AWAY."""

CLIENT_LANGUAGE = "PYTHON"
"""Known to every version. A peer cannot decode a header with an unknown language."""

FLAG_RESPONSE = 1
FLAG_ONEWAY = 2
FLAG_DIRECT = 256
"""On each request of this client, so that a follower with the fixes answers it itself. RocketMQ ignores the bit."""

_NO_EXT: Mapping[str, str] = MappingProxyType({})

_LANGUAGES = {0: "JAVA", 1: "CPP", 2: "DOTNET", 3: "PYTHON", 9: "GO"}  # LanguageCode

_LENGTHS = struct.Struct(">II")
_BINARY_FIXED = struct.Struct(">hBhiii")
_INT = struct.Struct(">i")
_to_json = json.JSONEncoder(separators=(",", ":")).encode
_raw_json = json.JSONDecoder().raw_decode
_SHORT = struct.Struct(">h")


class Request(Protocol):
    """Anything that a connection can send: a :class:`Command`, or a request that is faster to encode."""

    @property
    def code(self) -> int:
        """The request's code, for error messages."""

    def frame(self, opaque: int, *, oneway: bool = False) -> bytes:
        """Return the encoded frame with request number ``opaque``. The peer does not answer a ``oneway`` request."""


@dataclass(frozen=True, slots=True)
class Command:
    """A request, a one-way request or an answer. ``ext`` holds the header's extFields as text."""

    code: int
    opaque: int = 0
    flag: int = 0
    remark: str = ""
    ext: Mapping[str, str] = field(default_factory=lambda: _NO_EXT)
    body: bytes = b""

    @property
    def is_response(self) -> bool:
        """Whether this is the answer to a request."""
        return bool(self.flag & FLAG_RESPONSE)

    @property
    def is_oneway(self) -> bool:
        """Whether the sender expects no answer."""
        return bool(self.flag & FLAG_ONEWAY)

    def frame(self, opaque: int, *, oneway: bool = False) -> bytes:
        return encode(replace(self, flag=self.flag | FLAG_DIRECT | (FLAG_ONEWAY if oneway else 0)), opaque=opaque)

    @classmethod
    def request(cls, code: int, *, ext: Mapping[str, object] | None = None, body: bytes = b"") -> Command:
        """Create a request. Values of ``ext`` are converted to text as Java writes them; ``None`` is left out."""
        return cls(code=int(code), ext=_as_text(ext) if ext else _NO_EXT, body=body)

    @classmethod
    def answer(
        cls,
        request: Command,
        *,
        code: int = 0,
        remark: str = "",
        ext: Mapping[str, object] | None = None,
        body: bytes = b"",
    ) -> Command:
        """Create the answer to ``request``."""
        return cls(int(code), request.opaque, FLAG_RESPONSE, remark, _as_text(ext) if ext else _NO_EXT, body)


def encode(command: Command, *, opaque: int | None = None) -> bytes:
    """Return the encoded frame of ``command``. ``opaque`` replaces the command's own request number.

    Raises :class:`FrameTooLargeError` if the frame is larger than the protocol allows.
    """
    header: dict[str, object] = {
        "code": command.code,
        "language": CLIENT_LANGUAGE,
        "version": CLIENT_VERSION,
        "opaque": command.opaque if opaque is None else opaque,
        "flag": command.flag,
        "serializeTypeCurrentRPC": "JSON",
    }
    if command.remark:
        header["remark"] = command.remark
    if command.ext:
        header["extFields"] = dict(command.ext)
    return join_frame(_to_json(header).encode("ascii"), command.body)


def sender_header(frame: bytes) -> dict[str, object]:
    """Return the header of a valid frame; of a binary header, only ``language`` and ``version``."""
    if frame[4] == 0:
        return dict(json.loads(frame[8 : 8 + int.from_bytes(frame[5:8])]))
    _, language, version, *_ = _BINARY_FIXED.unpack_from(frame, 8)
    return {"language": _LANGUAGES.get(language, "OTHER"), "version": version}


def encode_like(original: bytes, command: Command) -> bytes:
    """Encode a changed command with the language and version of its ``original`` frame, because peers act on both."""
    header = sender_header(original)
    header |= {"code": command.code, "opaque": command.opaque, "flag": command.flag, "extFields": dict(command.ext)}
    if command.remark or "remark" in header:
        header["remark"] = command.remark
    return join_frame(_to_json(header).encode("ascii"), command.body)


def join_frame(header: bytes, body: bytes) -> bytes:
    """Join an encoded JSON header and a body. Raises :class:`FrameTooLargeError` if it is larger than allowed."""
    total = 4 + len(header) + len(body)
    if total > MAX_FRAME_BYTES:
        raise FrameTooLargeError(
            f"a frame of {total} bytes (header {len(header)}, body {len(body)}) exceeds"
            f" the protocol's limit of {MAX_FRAME_BYTES}",
            hint="send a smaller body; the peer would close the connection",
        )
    return b"".join((_LENGTHS.pack(total, len(header)), header, body))


class FrameDecoder:
    """Decodes the stream of bytes of one connection.

    After an error it is unknown where the next frame begins: close the connection.
    """

    __slots__ = ("_buffer",)

    def __init__(self) -> None:
        self._buffer = bytearray()

    @property
    def buffered(self) -> int:
        """Number of bytes received of an incomplete frame."""
        return len(self._buffer)

    def feed(self, data: bytes | memoryview) -> Iterator[Command]:
        """Add ``data`` and iterate over the commands that are complete.

        The iterator raises :class:`WireError` at bytes that are not a frame. Exhaust it before ``data`` changes.
        """
        if self._buffer or len(data) < 8:
            self._buffer += data
            return self._drain_buffer()
        return self._drain(data)

    def _drain_buffer(self) -> Iterator[Command]:
        buffer = self._buffer
        total = int.from_bytes(buffer[:4], "big")
        if 4 <= total <= MAX_FRAME_BYTES and len(buffer) < 4 + total:
            return iter(())  # a large frame arrives in many pieces: do not copy all of them each time
        self._buffer = bytearray()
        return self._drain(memoryview(buffer))

    def _drain(self, data: bytes | memoryview) -> Iterator[Command]:
        at = 0
        end = len(data)
        while end - at >= 8:
            total, word = _LENGTHS.unpack_from(data, at)
            kind = word >> 24
            header_end = at + 8 + (word & 0xFFFFFF)
            frame_end = at + 4 + total
            if frame_end > end or total < 4:
                break
            decode_header = _DECODERS.get(kind)
            if decode_header is None or header_end > frame_end:
                problem = f"of {total} bytes has a header of type {kind} and {word & 0xFFFFFF} bytes"
                raise _frame_error(problem, bytes(data[at : at + 24]))
            start = at + 8
            at = frame_end
            yield decode_header(bytes(data[start:header_end]), bytes(data[header_end:frame_end]))
        if at < end:
            self._buffer += data[at:]
            total = int.from_bytes(self._buffer[:4], "big")
            if len(self._buffer) >= 4 and not 4 <= total <= MAX_FRAME_BYTES:
                problem = f"announces {total} bytes, and the protocol allows 4 to {MAX_FRAME_BYTES}"
                error_type = FrameTooLargeError if total > MAX_FRAME_BYTES else WireError
                raise _frame_error(problem, bytes(self._buffer[:24]), error_type)


def _as_text(ext: Mapping[str, object]) -> Mapping[str, str]:
    return {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in ext.items()
        if value is not None
    }


def _decode_json(header: bytes, body: bytes) -> Command:
    try:
        text = header.decode()
        fields, end = _raw_json(text)
        if end != len(text) and not text[end:].isspace():  # the C++ client adds a line break
            raise ValueError(f"something follows the object at {end}")
        get = fields.get
        ext = get("extFields")
        remark = get("remark")
        code = fields["code"]
        opaque = fields["opaque"]
        flag = get("flag", 0)
        if remark is None:
            remark = ""
        # Not isinstance(): this runs for every answer, and a bool must not pass as int.
        if (
            code.__class__ is not int
            or opaque.__class__ is not int
            or flag.__class__ is not int
            or remark.__class__ is not str
        ):
            raise TypeError("code, opaque and flag must be integers, and remark a string")
        if ext:
            ext = {name: value if value.__class__ is str else _field_text(value) for name, value in ext.items()}
        return Command(code, opaque, flag, remark, ext or _NO_EXT, body)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise WireError(
            f"a JSON header cannot be parsed ({type(error).__name__}: {error}): {header[:120]!r}"
        ) from error


def _field_text(value: object) -> str:
    return "" if value is None else json.dumps(value)


def _decode_binary(header: bytes, body: bytes) -> Command:
    try:
        code, _, _, opaque, flag, remark_length = _BINARY_FIXED.unpack_from(header)
        at = _BINARY_FIXED.size
        remark, at = _take(header, at, remark_length)
        (ext_length,) = _INT.unpack_from(header, at)
        at += 4
        if ext_length != len(header) - at:
            raise ValueError(f"ext fields of {ext_length} bytes in {len(header) - at}")
        ext: dict[str, str] = {}
        while at < len(header):
            name, at = _take(header, at + 2, _SHORT.unpack_from(header, at)[0])
            value, at = _take(header, at + 4, _INT.unpack_from(header, at)[0])
            ext[name] = value
    except (struct.error, ValueError) as error:
        raise WireError(f"a binary header cannot be parsed ({error}): {header[:120]!r}") from error
    return Command(code, opaque, flag, remark, ext or _NO_EXT, body)


def _take(data: bytes, at: int, length: int) -> tuple[str, int]:
    end = at + length
    if length < 0 or end > len(data):
        raise ValueError(f"{length} bytes at {at} of {len(data)}")
    return data[at:end].decode(), end


_DECODERS = {0: _decode_json, 1: _decode_binary}
"""The decoder for each header type (SerializeType)."""


def _frame_error(problem: str, first: bytes, kind: type[WireError] = WireError) -> WireError:
    return kind(
        f"a frame {problem}; first bytes {first!r}",
        hint="is this a RocketMQ port, and not an HTTP or TLS port? NameServers listen on 9876, brokers on their"
        " listenPort",
    )


ACCESS_KEY = "AccessKey"
SIGNATURE = "Signature"
SECURITY_TOKEN = "SecurityToken"  # noqa: S105 - the name of a field
UNSIGNABLE = "_UNIQUE_KEY_QUERY"
"""MixAll.UNIQUE_MSG_QUERY_FLAG, which signed requests leave out. 4.5.1 includes it in the signature, 4.9 does not, and
5.x decides by the client's version (PlainAccessValidator, PlainAccessResource). It only sets maxNum to 32."""


class Secret:
    """A string that is hidden when printed, formatted or logged. :meth:`reveal` returns it."""

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    def reveal(self) -> str:
        """Return the secret string."""
        return self._text

    def __bool__(self) -> bool:
        return bool(self._text)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and hmac.compare_digest(self._text.encode(), other._text.encode())

    def __hash__(self) -> int:
        return hash((Secret, self._text))

    def __repr__(self) -> str:
        return "Secret(***)"

    def __str__(self) -> str:
        return "***"


_NONE = Secret("")


@dataclass(frozen=True, slots=True)
class Credentials:
    """An account: the access key, which is its name and not secret, and the secret key.

    ``secret_key`` and ``security_token`` given as strings are converted to :class:`Secret`. Raises :class:`UsageError`
    if a key is empty or has surrounding whitespace.
    """

    access_key: str
    secret_key: Secret
    security_token: Secret = _NONE

    def __post_init__(self) -> None:
        for name in ("secret_key", "security_token"):
            value = getattr(self, name)
            if isinstance(value, str):
                object.__setattr__(self, name, Secret(value))
        for name, text in (("access key", self.access_key), ("secret key", self.secret_key.reveal())):
            if not text:
                raise UsageError(f"the {name} is empty", hint="give both accessKey and secretKey")
            if text != text.strip():
                raise UsageError(
                    f"the {name} has leading or trailing whitespace",
                    hint="remove it: RocketMQ's own tools do so when they read a file",
                )


class SignedRequest:
    """A request that is signed when its frame is encoded: access key and signature are added to its extFields."""

    __slots__ = ("_credentials", "_request", "code")

    def __init__(self, request: Request, credentials: Credentials) -> None:
        self.code = request.code
        self._request = request
        self._credentials = credentials

    def frame(self, opaque: int, *, oneway: bool = False) -> bytes:
        frame = self._request.frame(opaque, oneway=oneway)
        end = 8 + int.from_bytes(frame[5:8], "big")
        header = json.loads(frame[8:end].decode())
        body = frame[end:]
        account = self._credentials
        ext = {name: value for name, value in header.get("extFields", {}).items() if name != UNSIGNABLE}
        ext[ACCESS_KEY] = account.access_key
        if account.security_token:
            ext[SECURITY_TOKEN] = account.security_token.reveal()
        # "replace" gives "?" for half of a surrogate pair, as Java's getBytes does.
        signed = "".join(ext[name] for name in sorted(ext)).encode(errors="replace") + body
        ext[SIGNATURE] = base64.b64encode(hmac.digest(account.secret_key.reveal().encode(), signed, "sha1")).decode()
        header["extFields"] = ext
        return join_frame(_to_json(header).encode("ascii"), body)
