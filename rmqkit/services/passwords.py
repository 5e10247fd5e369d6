"""Keep passwords out of the command that ``run`` shows, and out of the logs and errors of an audit."""

from __future__ import annotations

import json
import logging
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import unquote

from rmqkit.cluster.spec.security import HIDDEN, SECRET_NAME
from rmqkit.errors import RmqkitError
from rmqkit.services.command import is_shell_script

_NAME: Final = (
    r"(?:password|passwd|[._-]pwd|\b(?-i:pwd)|(?<=[._&?-])pass|secret|(?:secret|access|api|private)[._-]?key|token"
    r"|rediscli_auth|(?-i:Pwd)|(?<![\w-])pass(?==)|(?:db|ssh|user|admin)pass)"
)
"""How the name of a password ends. PWD is the current folder."""
_OPTION: Final = rf"[\w.-]{{0,100}}(?:{_NAME}|cookie|requirepass|bearer|(?:{SECRET_NAME.pattern})[\w.-]{{0,100}})"
_ARGUMENT: Final = re.compile(
    rf"(?:(?<![\w-])-{_OPTION}[ \0](?!-)|(?<![^\s\0=]){_OPTION}="
    r"|\0(?:-u|--user)[\0=]?[\w.@-]+:(?!//))(?P<secret>[^\0]+)",
    re.IGNORECASE,
)
"""An option or variable in a command. Its value lasts until the end of the argument."""
_SHELL_WORD: Final = re.compile(r"""((?:"(?:\\.|[^"\\])*"|'[^']*'|\$\([^)]*\)|\\.|[^\s;&|<>()\\])+)""")
_HEADER: Final = r"(?:authorization|cookie|api-key|-token)"
_HEADER_VALUE: Final = r"""(?:(?:basic|bearer|token) )?(?P<secret>(?:="[^\s"\0][^"\n\0]*"|[^"'\r\n\0])+)"""
_VALUE: Final = r"""["']?(?P<secret>(?<=")[^"\n\0]+(?=")|(?<=')[^'\n\0]+(?=')|[^\s\0"'&;]+)"""
_PLACES: Final = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        r"""://[^\s\0/:@"]*:(?!\d+[/'])(?P<secret>(?:(?!://)[^\s\0"])+)[@…]""",
        r'(?:mysql|mariadb|postgres(?:ql)?|rediss?)://\w*:(?P<secret>\d+/[^\s\0"?@]*)@',  # begins like a port
        r'(?:redis|http)s?://(?P<secret>[^\s\0/:@"]+)@',  # as redis-cli and git read it
        r"(?<![\w./=-])(?:mysql|mariadb)(?:-?admin|-?dump)?(?:[ \0][^\s\0;&|]+){0,12}?[ \0](?-i:-p)" + _VALUE,
        r"\bredis-cli(?:[ \0][^\s\0;&|]+){0,12}?[ \0]-a[ \0]" + _VALUE,
        r"jdbc:oracle:\w+:\w+/(?P<secret>[^\s\0@]+)@",
        r"\w:(?P<secret>[^\s\0:]{1,200})@(?:tcp|unix)\(",  # Go's driver for MySQL
        r"\bcurl(?:[ \0][^\s\0;&|]+){0,24}?[ \0](?-i:-b)[ \0]" + _VALUE,
        rf"{_NAME}(?:=| = ){_VALUE}",
        rf'{_NAME}\\?" ?: ?(?P<secret>\d+)',
        rf'(?:{_NAME}|{_HEADER})\\?" ?: ?\\?"(?P<secret>[^"\\\n\0]+)',
        rf"(?:{_NAME}|{_HEADER})': ?'(?P<secret>[^'\n\0]+)",
        rf"(?<![\w-])-[\w.-]{{0,100}}{_NAME}[ \0](?!-|\\\n){_VALUE}",
        rf"""(?<![\w-])(?:(?-i:-[fsSkLiv]*u)|--user)[ \0]["']?[\w.@-]+:{_VALUE}""",
        rf"""{_HEADER}: ["']?{_HEADER_VALUE}""",
        rf"""(?:-H|--header)[ \0=]["']?(?:[\w-]*{_HEADER}|token): ?{_HEADER_VALUE}""",
        rf"{_NAME}: (?!YES\)|NO\))(?:bearer )?{_VALUE}",  # MySQL says "(using password: YES)"
    )
]
"""Where a text has a password. A null character separates the arguments of a command."""
_TRACED_HEADER: Final = re.compile(r"^[<>] [\w-]+: (?P<secret>.+)")
"""A header as ``curl -v`` prints it."""
_DATABASE: Final = re.compile(r"://(?P<user>[^:/@]*)(?::(?P<secret>.+))?@[^/]*/?(?P<name>[^?]*)")
_VARIABLE: Final = re.compile(r"\$\{?[A-Z_][A-Z0-9_]*\}?")
_ASSIGNMENT: Final = re.compile(r"""\b([A-Z_][A-Z0-9_]*)=("[^"]*"|'[^']*'|[^\s;]+)""")
_MIN_LENGTH: Final = 4
_UNMISTAKABLE_LENGTH: Final = 8


class Passwords:
    """Hides what looks like a password, and every other occurrence of those in the addresses, commands and variables.

    A password that is very short, or is also the name of its user or database, is hidden only where it looks like one.
    Hiding that word everywhere would garble the result, and give the password away.
    """

    def __init__(self, *, urls: Sequence[str], commands: Sequence[str], environ: Mapping[str, str]) -> None:
        known = {value for name, value in environ.items() if re.search(f"{_NAME}$", name, re.IGNORECASE)}
        text = "\0".join([*urls, *commands, *environ.values()])
        known.update(match["secret"] for place in _PLACES for match in place.finditer(text))
        ordinary = {"true", "false", "password", "rocketmq"}
        for match in filter(None, map(_DATABASE.search, urls)):
            known.add(match["secret"] or "")
            ordinary.update((match["user"], match["name"]))
        known = {word for word in known - ordinary if len(word) >= _MIN_LENGTH and not _VARIABLE.fullmatch(word)}
        self._known = list(map(_pattern_of, sorted(known | set(map(unquote, known)), key=len, reverse=True)))
        assigned = [pair for command in commands for pair in _ASSIGNMENT.findall(command)]
        self._variables = {
            line: name
            for name, value in [*environ.items(), *assigned]
            for line in map(str.strip, value.strip("'\"").splitlines())
            if len(line) >= _UNMISTAKABLE_LENGTH
        }

    def hide(self, text: str) -> str:
        for password in self._known:
            text = password.sub(HIDDEN, text)
        for place in _PLACES:
            text = place.sub(_without_secret, text)
        return text

    def hide_in_output(self, line: str) -> str:
        """Also replace the value of every variable with its name, because any of them may be a secret."""
        for value in sorted(self._variables, key=len, reverse=True):
            line = line.replace(value, f"${{{self._variables[value]}}}")
        return self.hide(_TRACED_HEADER.sub(_without_secret, line))

    def hide_in_command(self, argv: Sequence[str]) -> list[str]:
        shown = _hide_in_arguments(argv)
        for index in range(1, len(argv)):
            if is_shell_script(argv, index):
                shown[index] = self._hide_in_script(argv[index])
        return self.hide("\0".join(shown)).split("\0")

    def _hide_in_script(self, script: str) -> str:
        parts = _SHELL_WORD.split(script)  # every second part is a word
        words = [re.sub("[\"']", "", part) for part in parts[1::2]]
        for index, shown in enumerate(_hide_in_arguments(words)):
            if shown != words[index]:
                parts[2 * index + 1] = shlex.quote(shown) if " " in shown else shown
        return self.hide("".join(parts))

    @contextmanager
    def hiding(self) -> Iterator[None]:
        """Hide the passwords in what rmqkit logs or raises during the block."""
        create_record = logging.getLogRecordFactory()

        def create_clean_record(*arguments: Any, **options: Any) -> logging.LogRecord:
            record = create_record(*arguments, **options)
            if str(record.name).startswith("rmqkit."):
                record.msg = self.hide(record.getMessage())
                record.args = ()
            return record

        logging.setLogRecordFactory(create_clean_record)
        try:
            yield
        except RmqkitError as error:
            error.what = self.hide(error.what)
            error.hint = self.hide(error.hint)
            error.details = tuple(map(self.hide, error.details))
            error.args = (error.what,)
            error.__notes__ = list(map(self.hide, getattr(error, "__notes__", ())))
            raise error from None
        except Exception as error:
            error.args = tuple(self.hide(each) if isinstance(each, str) else each for each in error.args)
            raise error from None
        finally:
            logging.setLogRecordFactory(create_record)


def _hide_in_arguments(words: Sequence[str]) -> list[str]:
    if not words:
        return []
    return _ARGUMENT.sub(_without_secret, "\0".join(words)).split("\0")


def _pattern_of(password: str) -> re.Pattern[str]:
    pattern = "".join(map(_spellings_of, password))
    if len(password) >= _UNMISTAKABLE_LENGTH:
        return re.compile(pattern)
    return re.compile(rf"(?:(?<!\w)|(?<=-p)){pattern}(?!\w)")  # a whole word, or as in mysql -pWORD


def _spellings_of(character: str) -> str:
    """Return a pattern for a character, also as URLs and JSON escape it. Encoders differ in what they leave alone."""
    if character.isascii() and character.isalnum():
        return character
    in_url = "".join(f"%{byte:02x}" for byte in character.encode(errors="replace"))
    spellings = {
        character,
        character.replace(" ", "+"),
        in_url,
        json.dumps(character)[1:-1],
        rf"\u{ord(character):04x}",
    }
    return f"(?i:{'|'.join(map(re.escape, sorted(spellings, key=len, reverse=True)))})"


def _without_secret(match: re.Match[str]) -> str:
    if _VARIABLE.fullmatch(match["secret"]):
        return match[0]
    start, end = match.span("secret")
    return match.string[match.start() : start] + HIDDEN + match.string[end : match.end()]
