"""Request and response codes of NameServers, brokers and DLedger."""

from enum import IntEnum


class RequestCode(IntEnum):
    """The requests to NameServers and brokers that rmqkit uses (common/protocol/RequestCode.java).

    Some peers do not answer a request whose code they do not know.
    """

    SEND_MESSAGE = 10
    PULL_MESSAGE = 11
    QUERY_MESSAGE = 12
    QUERY_CONSUMER_OFFSET = 14
    UPDATE_CONSUMER_OFFSET = 15
    UPDATE_AND_CREATE_TOPIC = 17
    GET_ALL_TOPIC_CONFIG = 21
    UPDATE_BROKER_CONFIG = 25
    GET_BROKER_CONFIG = 26
    GET_BROKER_RUNTIME_INFO = 28
    SEARCH_OFFSET_BY_TIMESTAMP = 29
    GET_MAX_OFFSET = 30
    GET_MIN_OFFSET = 31
    VIEW_MESSAGE_BY_ID = 33
    HEART_BEAT = 34
    UNREGISTER_CLIENT = 35
    CONSUMER_SEND_MSG_BACK = 36
    END_TRANSACTION = 37
    GET_CONSUMER_LIST_BY_GROUP = 38
    CHECK_TRANSACTION_STATE = 39
    NOTIFY_CONSUMER_IDS_CHANGED = 40
    LOCK_BATCH_MQ = 41
    UNLOCK_BATCH_MQ = 42
    GET_ALL_CONSUMER_OFFSET = 43
    GET_ALL_DELAY_OFFSET = 45
    CHECK_CLIENT_CONFIG = 46
    GET_ROUTEINTO_BY_TOPIC = 105
    GET_BROKER_CLUSTER_INFO = 106
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200
    GET_ALL_SUBSCRIPTIONGROUP_CONFIG = 201
    GET_TOPIC_STATS_INFO = 202
    GET_CONSUMER_CONNECTION_LIST = 203
    GET_PRODUCER_CONNECTION_LIST = 204
    GET_ALL_TOPIC_LIST_FROM_NAMESERVER = 206
    DELETE_SUBSCRIPTIONGROUP = 207
    GET_CONSUME_STATS = 208
    DELETE_TOPIC_IN_BROKER = 215
    DELETE_TOPIC_IN_NAMESRV = 216
    RESET_CONSUMER_CLIENT_OFFSET = 220
    INVOKE_BROKER_TO_RESET_OFFSET = 222
    QUERY_TOPIC_CONSUME_BY_WHO = 300
    GET_CONSUMER_RUNNING_INFO = 307
    SEND_MESSAGE_V2 = 310
    GET_NAMESRV_CONFIG = 319
    SEND_BATCH_MESSAGE = 320
    QUERY_CONSUME_QUEUE = 321
    SEND_REPLY_MESSAGE = 324  # since 4.6, as is the next
    SEND_REPLY_MESSAGE_V2 = 325
    GET_SUBSCRIPTIONGROUP_CONFIG = 352  # since 5.0
    LITE_PULL_MESSAGE = 361  # since 5.0
    GET_BROKER_HA_STATUS = 907  # since 5.0
    CONTROLLER_ELECT_MASTER = 1002  # since 5.0; to controllers, as are the next two
    CONTROLLER_GET_METADATA_INFO = 1005  # since 5.0
    CONTROLLER_GET_SYNC_STATE_DATA = 1006  # since 5.0
    POP_MESSAGE = 200050  # since 5.0, as are the next two
    ACK_MESSAGE = 200051
    CHANGE_MESSAGE_INVISIBLETIME = 200053
    BATCH_ACK_MESSAGE = 200151  # since 5.1


class ResponseCode(IntEnum):
    """Answers of NameServers and brokers (RemotingSysResponseCode.java and ResponseCode.java of 4.5.1).

    209 to 211 are left out: 4.9 uses them for ACL failures, 5.x for polling.
    """

    UNSET = -1  # the initial value in SendMessageProcessor: no result was ever set
    SUCCESS = 0
    SYSTEM_ERROR = 1
    SYSTEM_BUSY = 2
    REQUEST_CODE_NOT_SUPPORTED = 3
    FLUSH_DISK_TIMEOUT = 10
    SLAVE_NOT_AVAILABLE = 11
    FLUSH_SLAVE_TIMEOUT = 12
    MESSAGE_ILLEGAL = 13
    SERVICE_NOT_AVAILABLE = 14
    VERSION_NOT_SUPPORTED = 15
    NO_PERMISSION = 16
    TOPIC_NOT_EXIST = 17
    TOPIC_EXIST_ALREADY = 18
    PULL_NOT_FOUND = 19
    PULL_RETRY_IMMEDIATELY = 20
    PULL_OFFSET_MOVED = 21
    QUERY_NOT_FOUND = 22
    SUBSCRIPTION_PARSE_FAILED = 23
    SUBSCRIPTION_NOT_EXIST = 24
    SUBSCRIPTION_NOT_LATEST = 25
    SUBSCRIPTION_GROUP_NOT_EXIST = 26
    INVALID_PARAMETER = 29  # since 5.0
    CONSUMER_NOT_ONLINE = 206
    NO_MESSAGE = 208
    FLOW_CONTROL = 215  # since 4.9
    NOT_LEADER_FOR_QUEUE = 501  # since 5.0
    ILLEGAL_OPERATION = 604  # since 5.0
    GO_AWAY = 1500  # since 5.3, proxy only


class DLedgerCode(IntEnum):
    """The requests to the port of ``dLegerPeers`` that rmqkit uses (DLedgerRequestCode.java of 0.1 and 0.3.1.2)."""

    METADATA = 50000
    HEART_BEAT = 51002
    LEADERSHIP_TRANSFER = 51005  # since dledger 0.2


class DLedgerResponseCode(IntEnum):
    """``code`` in the JSON body of a DLedger answer (DLedgerResponseCode.java of 0.3.1.2).

    The code of the frame itself is always 200. The answers to appends and pushes are left out: rmqkit sends neither.
    """

    UNKNOWN = -1
    SUCCESS = 200
    TIMEOUT = 300
    METADATA_ERROR = 301
    NETWORK_ERROR = 302
    UNSUPPORTED = 303
    UNKNOWN_GROUP = 400
    UNKNOWN_MEMBER = 401
    UNEXPECTED_MEMBER = 402
    EXPIRED_TERM = 403
    NOT_LEADER = 404
    NOT_FOLLOWER = 405
    INCONSISTENT_STATE = 406
    INCONSISTENT_TERM = 407
    INCONSISTENT_LEADER = 409
    UNEXPECTED_ARGUMENT = 411
    TERM_NOT_READY = 416
    FALL_BEHIND_TOO_MUCH = 417
    TAKE_LEADERSHIP_FAILED = 418
    INTERNAL_ERROR = 500
    ILLEGAL_MEMBER_STATE = 504
    LEADER_NOT_READY = 505
    LEADER_TRANSFERRING = 506


def response_name(code: int) -> str:
    """Return a text such as ``14 SERVICE_NOT_AVAILABLE``, or only the number if the code is unknown."""
    return _code_name(ResponseCode, code)


def dledger_name(code: int) -> str:
    """Return a text such as ``401 UNKNOWN_MEMBER``, or only the number if the code is unknown."""
    return _code_name(DLedgerResponseCode, code)


def request_name(code: int) -> str:
    """Return the name of a request, including DLedger's, or ``request 999`` if the code is unknown."""
    try:
        return (DLedgerCode if code >= DLedgerCode.METADATA else RequestCode)(code).name
    except ValueError:
        return f"request {code}"


def _code_name(kind: type[IntEnum], code: int) -> str:
    try:
        return f"{code} {kind(code).name}"
    except ValueError:
        return str(code)
