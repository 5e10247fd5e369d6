"""Send one request and check its answer. Access control errors get a hint."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice

from rmqkit.client.protocol.codes import RequestCode, ResponseCode, request_name, response_name
from rmqkit.client.protocol.frames import Command
from rmqkit.client.transport.channel import Ticket
from rmqkit.client.transport.pool import ChannelPool, Requester
from rmqkit.errors import RemoteError, RmqkitError, TransportError, WireError

# Brokers answer an access control error with code 1; the remark is the exception's name and message
# (NettyRemotingAbstract). The messages are the same in PlainPermissionLoader (4.5.1) and in PlainPermissionManager and
# PlainPermissionChecker (4.9.8, 5.3.2). NameServers and the DLedger port check nothing.
_ACCESS_REFUSED = re.compile(r"^\S*(AclException|AuthenticationException|AuthorizationException)\b")


@dataclass(frozen=True, slots=True)
class AclErrorPattern:
    """An access control error: a pattern for the broker's remark, the reason in one line, and a hint."""

    remark: str
    reason: str
    hint: str


ACCESS_ERRORS: tuple[AclErrorPattern, ...] = (
    AclErrorPattern(
        r"No accessKey is configured",
        "the broker requires a signature, and the request has none",
        "give an account from plain_acl.yml: --client-config FILE, or RMQKIT_ACCESS_KEY and RMQKIT_SECRET_KEY,"
        " or ClientSecurity(credentials=…)",
    ),
    AclErrorPattern(
        r"No acl config for",
        "the broker does not know this access key",
        "check the accounts in plain_acl.yml: each broker has its own file, and all should be identical",
    ),
    AclErrorPattern(
        r"Check signature failed",
        "the secret key is not the one that the broker has for this access key",
        "check the account in plain_acl.yml: each broker has its own file, and all should be identical",
    ),
    AclErrorPattern(
        r"Need admin permission",
        "the account is not an admin, and only admins may send this request",
        "use an account with `admin: true`: only admins can change topics, subscription groups and settings",
    ),
    AclErrorPattern(
        r"No default permission for",
        "the account has no permission for this topic or group",
        "check its topicPerms and groupPerms, and the defaults, in plain_acl.yml: PUB to send, SUB to "
        "receive; reading a topic also needs SUB for the group",
    ),
)
_OTHER_ACCESS_ERROR = AclErrorPattern(
    "", "access control refused the request", "check the accounts in the broker's plain_acl.yml"
)


CREATE_GROUP_HINT = (
    "brokers with autoCreateSubscriptionGroup=false serve only consumer groups that were created: run "
    "`rmqkit create-consumer-group NAME`, or call rmq_admin.create_consumer_group(name)"
)

_HINTS: Mapping[int, str] = {
    ResponseCode.SUBSCRIPTION_GROUP_NOT_EXIST: CREATE_GROUP_HINT,
    ResponseCode.TOPIC_NOT_EXIST: "create it on the leader; a follower copies topics from its leader every 10 s",
    ResponseCode.SYSTEM_BUSY: "the broker is busy: try again. Since RocketMQ 5.0, followers give this answer too: "
    "ask the leader, or let followers serve reads with slaveReadEnable=true",
    ResponseCode.SERVICE_NOT_AVAILABLE: "ask the leader: this broker is a follower, is stopping, or cannot write",
    ResponseCode.REQUEST_CODE_NOT_SUPPORTED: "check the port and the kind of server",
}


def send_request(
    pool: Requester,
    address: str,
    code: RequestCode,
    *,
    timeout_s: float,
    ext: Mapping[str, object] | None = None,
    body: bytes = b"",
    accept: tuple[int, ...] = (),
) -> Command:
    """Send request ``code`` and return the answer.

    Raises :class:`RemoteError` if the answer's code is neither success nor in ``accept``, and the errors of the
    transport.
    """
    answer = pool.request(address, Command.request(code, ext=ext, body=body), timeout_s=timeout_s)
    if answer.code != ResponseCode.SUCCESS and answer.code not in accept:
        raise refusal_error(address, code, answer)
    return answer


class ServerClient:
    """Base class for the client of one NameServer or broker."""

    def __init__(self, pool: Requester, address: str, *, timeout_s: float = 3.0) -> None:
        self.address = address
        self._pool = pool
        self._timeout_s = timeout_s

    def _request(self, code: RequestCode, *, body: bytes = b"", accept: tuple[int, ...] = (), **ext: object) -> Command:
        return send_request(
            self._pool, self.address, code, ext=ext, body=body, accept=accept, timeout_s=self._timeout_s
        )


def request_all[K](
    pool: ChannelPool, requests: Mapping[K, tuple[str, Command]], *, timeout_s: float
) -> dict[K, Ticket | RmqkitError]:
    """Send all requests before waiting for the first answer. Returns each request's ticket or error.

    An address that cannot be reached is tried only once, because each attempt may take a whole timeout.
    """
    unreachable: dict[str, TransportError] = {}
    results: dict[K, Ticket | RmqkitError] = {}
    for key, (address, command) in requests.items():
        if address in unreachable:
            results[key] = unreachable[address]
            continue
        try:
            (results[key],) = pool.begin(address, [command], timeout_s=timeout_s)
        except TransportError as error:
            results[key] = unreachable[address] = error
        except RmqkitError as error:
            results[key] = error
    for key, ticket in results.items():
        if isinstance(ticket, RmqkitError):
            continue
        address, command = requests[key]
        try:
            answer = ticket.answer()
            if answer.code != ResponseCode.SUCCESS:
                results[key] = refusal_error(address, command.code, answer)
        except RmqkitError as error:
            results[key] = error
    return results


def ask_each[K](
    pool: ChannelPool,
    address: str,
    code: RequestCode,
    headers: Mapping[K, Mapping[str, object]],
    *,
    timeout_s: float,
    accept: tuple[int, ...] = (),
) -> Iterator[tuple[K, Command]]:
    """Like :func:`send_request` for each of ``headers``, in batches that do not fill the server's queue."""
    keys = iter(headers)
    while batch := list(islice(keys, 500)):
        tickets = pool.begin(address, [Command.request(code, ext=headers[key]) for key in batch], timeout_s=timeout_s)
        for key, answer in zip(batch, [ticket.answer() for ticket in tickets], strict=True):
            if answer.code != ResponseCode.SUCCESS and answer.code not in accept:
                raise refusal_error(address, code, answer)
            yield key, answer


def is_access_refusal(answer: Command | RemoteError) -> bool:
    """Return whether access control refused a request. ACL 2.0 has a response code for that."""
    return answer.code == ResponseCode.NO_PERMISSION or bool(_ACCESS_REFUSED.search(answer.remark.strip()))


def is_unavailable(error: Exception) -> bool:
    """Return whether a broker refused because it does not lead, or cannot commit. Ask its group's master again."""
    if not isinstance(error, RemoteError):
        return False
    # Without the fixes, a former master has no code for it (AdminBrokerProcessor.validateSlave).
    return error.code == ResponseCode.SERVICE_NOT_AVAILABLE or "from slave broker" in error.remark


def refusal_error(address: str, code: int, answer: Command, *, hint: str = "") -> RemoteError:
    """Return the error for an answer whose code is not success."""
    remark = answer.remark.strip()
    if _ACCESS_REFUSED.search(remark):
        cause = next((cause for cause in ACCESS_ERRORS if re.search(cause.remark, remark)), _OTHER_ACCESS_ERROR)
        remark = f"{cause.reason}: {remark}"
        hint = cause.hint
    problem = f"refused {request_name(code)}: {response_name(answer.code)}"
    if answer.code == ResponseCode.TOPIC_NOT_EXIST:
        problem = "does not have the topic"
    return RemoteError(
        f"{address} {problem}{f' ({remark})' if remark else ''}",
        address=address,
        code=answer.code,
        remark=answer.remark,
        hint=hint or _HINTS.get(answer.code, ""),
    )


def header_int(answer: Command, name: str, *, address: str) -> int:
    """Return the header field ``name`` of an answer as an integer. Raises :class:`WireError` if it is not one."""
    text = answer.ext.get(name, "")
    try:
        return int(text)
    except ValueError:
        raise WireError(f"{address} returned {name}={text!r}, which is not a number") from None
