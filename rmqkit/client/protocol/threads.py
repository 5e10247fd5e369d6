"""The thread dump that RocketMQ's Java client adds to its running info (UtilAll.jstack)."""

import re
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

# Patterns of the frames that show what a thread is doing.
HANDLES_MESSAGE: Final = r"org\.apache\.rocketmq\..*\$ConsumeRequest\.run\("
HANDLES_REQUEST: Final = r"(javax|jakarta)\.servlet\.http\.HttpServlet\.service\(|com\.sun\.net\.httpserver\."
SENDS_MESSAGE: Final = r"org\.apache\.rocketmq\..*\.sendMessageSync\("
USES_DATABASE: Final = r"(com\.mysql|org\.(mariadb|postgresql|sqlite|redisson)|io\.lettuce|redis\.clients)\."

_LIBRARY: Final = re.compile(
    rf"""{USES_DATABASE} | (
        javax? | jakarta | jdk | sun | kotlinx? | reactor | brave | cn\.hutool | tk\.mybatis
        | org\.(apache|aspectj|eclipse|hibernate|jboss|jdbi|jooq|mybatis|quartz|springframework)
        | com\.(alibaba|baomidou|github\.pagehelper|google|mchange|mybatisflex|p6spy|sun|xxl|zaxxer)
        | io\.(github\.resilience4j|micrometer|netty|opentelemetry|seata|undertow)
    )\.""",
    re.VERBOSE,
)
_LOCATED: Final = re.compile(r"(?P<method>.+)\((?P<line>[\w$]+\.\w+:\d+)\)")
"""Generated classes, such as proxies, have no line."""


@dataclass(frozen=True, slots=True)
class JavaThread:
    """A thread and its frames, innermost first, such as ``shop.Billing.charge(Billing.java:38)``."""

    id: int
    frames: tuple[str, ...]

    def does(self, activity: str) -> bool:
        return any(re.match(activity, frame) for frame in self.frames)

    def source_lines(self) -> list[str]:
        """Return its lines outside well-known libraries, without the filters that a request has passed."""
        frames = takewhile(lambda frame: not re.match(HANDLES_REQUEST, frame), self.frames)
        own = [found for frame in frames if not _LIBRARY.match(frame) and (found := _LOCATED.fullmatch(frame))]
        if len(own) > 1 and own[-1]["method"] == own[-2]["method"]:
            own.pop()  # a generic listener is entered through a bridge method, which has the line of its class
        return [found["line"] for found in own]


def threads_in(dump: str) -> set[JavaThread]:
    """Parse a dump. Each line begins with the thread's name, and no space follows a long one."""
    threads = set()
    for block in dump.replace("\r", "").split("\n\n"):
        header, *lines = block.split("\n")
        if found := re.search(r"TID: (\d+) STATE: \w+$", header):
            frames = (line[found.start() :].rpartition("/")[2] for line in lines)  # without loader and module
            threads.add(JavaThread(int(found[1]), tuple(frames)))
    return threads
