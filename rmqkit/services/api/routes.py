"""The requests of the HTTP API, and its errors. The docstrings here are part of the OpenAPI description."""

import json
import traceback
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Annotated, Any

import anyio.to_thread
from fastapi import APIRouter, Depends, FastAPI, Path, Query, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from fastapi.security import HTTPBearer
from pydantic import BaseModel, Field, model_validator
from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from rmqkit import __version__
from rmqkit.cluster import topics
from rmqkit.cluster.consumer_groups import Inspector
from rmqkit.drills.checks import traces
from rmqkit.errors import (
    ClusterError,
    FaultError,
    NotFoundError,
    NotSupportedError,
    RmqkitError,
    UsageError,
    WaitTimeoutError,
)
from rmqkit.faults import Step, create_fault
from rmqkit.faults.registry import fault_schemas, registered_faults
from rmqkit.services.api import page
from rmqkit.services.api.access import foreign_site_error, has_token
from rmqkit.services.api.live import BrokerStatus, Overview
from rmqkit.services.api.session import Addresses, FaultStatus, Session
from rmqkit.services.interceptor.exposure import View, resolve_host
from rmqkit.services.sandbox import WAIT_S

_STATUS = {
    NotFoundError: 404,
    NotSupportedError: 409,
    UsageError: 400,
    FaultError: 409,
    WaitTimeoutError: 504,
    RmqkitError: 500,
}
MAX_BODY_MB = 32
"""Enough for a message of 4 MiB in which JSON escapes every character."""


# -- Bodies


class Body(BaseModel, extra="forbid", strict=True):
    """A request body. A misspelled field is an error."""

    @model_validator(mode="before")
    @classmethod
    def _check_unicode(cls, fields: object) -> object:
        try:
            json.dumps(fields, ensure_ascii=False, default=str).encode()
        except UnicodeEncodeError:
            raise ValueError("a string has half of a surrogate pair, which UTF-8 cannot encode") from None
        return fields


Port = Annotated[int, Field(ge=1, le=65535, strict=False)]  # the keys of a JSON object are strings


class Advertisement(Body):
    host: str = Field(description="the machine that has the mapped ports")
    ports: dict[Port, Port] = Field(default={}, description="the mapped port for each port of the container")


class NewTopic(Body):
    name: str = Field(
        description="NAME or NAME:TYPE; for gRPC clients, TYPE is DELAY, FIFO, TRANSACTION, PRIORITY or LITE"
    )
    queues: int | None = Field(default=None, ge=1, le=1024, description="8 for a new topic, otherwise unchanged")


class NewConsumerGroup(Body):
    name: str = Field(description="NAME, or NAME:FIFO for gRPC consumers that need their messages in order")


class Wait(Body):
    consumer_group: str | None = Field(default=None, description="by default all groups")
    timeout_s: float = Field(default=WAIT_S, gt=0, le=3600)


class WaitForMessages(Wait):
    allow_empty: bool = Field(default=False, description="succeed even if the group had no message since the reset")


class WaitForMembers(Wait):
    members: int = Field(default=1, ge=1)


def _describe_faults(schema: dict[str, Any]) -> None:
    schema["anyOf"] = fault_schemas()


class NewFault(Body, extra="allow", json_schema_extra=_describe_faults):
    """A step of a schedule, without gap_s and hold_s. Further properties are fields of the fault, such as topic."""

    fault: str = Field(description=", ".join(registered_faults()))
    failover: bool = Field(default=False, description="answer when a new leader has acknowledged a message")
    allow_quorum_loss: bool = False
    outage_s: float | None = Field(
        default=None, ge=0, lt=86_400, description="how long sends fail if they meet it; by default as in production"
    )


class NewMessage(Body):
    topic: str
    body: str
    keys: list[str] = []
    tags: str = ""
    properties: dict[str, str] = {}
    sharding_key: str = ""
    delay_level: int = Field(default=0, ge=0, le=18, description="1 is 1 s, 2 is 5 s, … 18 is 2 h; 0 is no delay")


class DueMessages(Body):
    topic: str | None = Field(default=None, description="by default all topics")
    key: str | None = Field(default=None, description="the id of a message, one of its keys, or a word in its body")
    timeout_s: float = Field(default=WAIT_S, gt=0, le=3600, description="how long to wait for such a message")


class Error(BaseModel):
    """What went wrong, what was seen, what to do, and all of that as one text."""

    error: str
    details: list[str]
    hint: str
    text: str


# -- Requests


def _session(request: Request) -> Any:
    return request.app.state.session


async def _wait(function: Callable[..., object], arguments: Body) -> object:
    """Call a function that waits as long as the client asks. Unlike other requests, it does not delay a shutdown."""
    return await anyio.to_thread.run_sync(lambda: function(**arguments.model_dump()), abandon_on_cancel=True)


CurrentSession = Annotated[Session, Depends(_session)]
MessageId = Annotated[str, Path(alias="id", description="the `id` in GET /messages/newest")]
router = APIRouter(
    dependencies=[Depends(HTTPBearer())],  # for the description; _check_access checks the token
    responses={"default": {"model": Error, "description": "The request failed."}},
    generate_unique_id_function=lambda route: route.name,
)


@router.get("/addresses")
def get_addresses(session: CurrentSession, request: Request) -> Addresses:
    """Return the addresses for clients that run where the caller does."""
    return session.addresses_for(request.scope["client"][0], request.scope["server"][0])


@router.post("/advertise")
def advertise(session: CurrentSession, mapped: Advertisement) -> Addresses:
    """Name the mapped ports of rmqkit's container, before clients connect. Returns the addresses for those clients."""
    exposure = session.sandbox.interceptor.exposure
    if exposure is None:
        raise NotSupportedError("mapped ports cannot reach this sandbox", hint="use rmqkit serve --listen-all")
    exposure.advertised = View(resolve_host(mapped.host), mapped.ports)
    return session.addresses.seen_in(exposure.advertised)


@router.post("/topics")
def create_topic(session: CurrentSession, topic: NewTopic) -> dict[str, Any]:
    """Create a topic, and wait until every replica has it. Returns its `name` and its number of `queues`."""
    name, _ = topics.parse_topic(topic.name)
    queues = session.sandbox.create_topic(topic.name, queues=topic.queues)
    return {"name": name, "queues": queues}


@router.post("/consumer-groups")
def create_consumer_group(session: CurrentSession, group: NewConsumerGroup) -> dict[str, Any]:
    """Create a consumer group unless it exists. Returns its `name`, and whether it was `created`."""
    name, _, _ = group.name.partition(":")
    return {"name": name, "created": session.sandbox.create_consumer_group(group.name)}


@router.get("/consumer-groups/{name}")
def get_consumer_group(session: CurrentSession, name: str) -> dict[str, Any]:
    """Return the `members`, `queues`, `lag`, `retries`, `dead_letters` and `problems` of a consumer group."""
    cluster = session.sandbox.cluster
    return Inspector(cluster.pool, cluster.nameservers).consumer_group(name).as_dict()


@router.post("/wait/consuming")
async def wait_consuming(session: CurrentSession, wait: WaitForMembers | None = None) -> dict[str, Any]:
    """Wait until a consumer group has so many members and reads all its queues."""
    await _wait(session.sandbox.wait_consuming, wait or WaitForMembers())
    return {}


@router.post("/wait/consumed")
async def wait_consumed(session: CurrentSession, wait: WaitForMessages | None = None) -> dict[str, Any]:
    """Wait until a consumer group has committed every message, including duplicates and retries."""
    await _wait(session.live.wait_consumed, wait or WaitForMessages())
    return {}


@router.post("/faults")
def inject_fault(session: CurrentSession, step: NewFault) -> FaultStatus:
    """Inject a fault. It lasts until it is undone."""
    fields = step.model_extra or {}
    if fields.keys() & {"gap_s", "hold_s"}:
        raise UsageError("gap_s and hold_s apply only to schedules", hint="end the fault with DELETE /faults/{id}")
    fault = create_fault(step.fault, **fields)
    return session.inject(Step(fault, failover=step.failover, allow_quorum_loss=step.allow_quorum_loss), step.outage_s)


@router.get("/brokers")
def list_brokers(session: CurrentSession) -> list[BrokerStatus]:
    """Return the brokers. A `state` is `leader`, `follower` or `unreachable`, or `running` if no leader is agreed."""
    return session.live.brokers()


@router.post("/leader/kill")
def kill_leader(session: CurrentSession) -> FaultStatus:
    """Kill the leader, or the only broker. Undo the fault to restart the broker with its stored messages."""
    return session.kill_leader()


@router.get("/faults")
def list_faults(session: CurrentSession) -> dict[str, list[FaultStatus]]:
    """Return all `faults` that were injected through the API."""
    return {"faults": session.faults()}


@router.get("/faults/{fault_id}")
def get_fault(session: CurrentSession, fault_id: int) -> FaultStatus:
    """Return a fault and its hits, also after it was undone."""
    return session.fault(fault_id)


@router.delete("/faults/{fault_id}")
def undo_fault(session: CurrentSession, fault_id: int) -> FaultStatus:
    """Undo a fault if it is active, and wait until the cluster has recovered."""
    session.undo([fault_id])
    return session.fault(fault_id)


@router.post("/messages")
def send_message(session: CurrentSession, message: NewMessage) -> dict[str, Any]:
    """Send a message in place of another service. Returns `message_id`, `queue` and `offset`."""
    try:
        outcome = session.sandbox.send(
            body=message.body.encode(), id_as_key=False, **message.model_dump(exclude={"body"})
        )
    except NotFoundError, ClusterError:
        session.live.require_masters()  # without one, the topic is not to blame
        raise
    return {"message_id": outcome.message_id, "queue": outcome.queue_id, "offset": outcome.queue_offset}


@router.post("/messages/due")
async def make_due(session: CurrentSession, messages: DueMessages | None = None) -> dict[str, Any]:
    """Deliver the delayed messages that were sent since the reset now instead of later. Returns their `count`."""
    return {"count": await _wait(session.sandbox.make_due, messages or DueMessages())}


@router.get("/messages")
def trace_messages(
    session: CurrentSession, key: str | None = None, topic: str | None = None, limit: Annotated[int, Query(ge=1)] = 100
) -> dict[str, Any]:
    """Return the `messages` with the key as a word in their id, keys or first 200 characters, also as `text`."""
    found = traces(session.live.history(), key=key, topic=topic, limit=limit)
    text = "\n".join(line for trace in found for line in trace.lines()) or "no client sent or received such a message"
    if key and found:
        text = "\n".join([text, *session.live.explain_undelivered(found[-1])])
    dropped = session.live.dropped_from_history
    if dropped.events:
        text += f"\nolder events are missing: {dropped.text}"
    return {"messages": [trace.as_dict() for trace in found], "text": text, "dropped": dropped}


@router.get("/messages/newest")
def list_newest_messages(
    session: CurrentSession,
    *,
    key: Annotated[str, Query(description="any part of the id, the body or a property")] = "",
    topic: str = "",
    dead_letters: Annotated[bool, Query(description="return only dead letters")] = False,
    start: Annotated[str, Query(description="for another page: `older` or `newer` of the last answer")] = "",
    limit: Annotated[int, Query(ge=1, le=1000)] = 50,
) -> dict[str, Any]:
    """Return the newest `messages`, including those of the API, their `total` and what was `dropped`.

    `partly_searched` counts the other messages of which only the beginning could be searched so far.
    """
    found = session.live.messages(key=key, topic=topic, dead_letters=dead_letters, start=start, limit=limit)
    return {
        "messages": [message.as_dict() for message in found.messages],
        "total": found.total,
        "newer": found.newer,
        "older": found.older,
        "partly_searched": found.partly_searched,
        "dropped": session.live.dropped,
    }


@router.get("/messages/{id}")
def get_message(session: CurrentSession, message: MessageId) -> dict[str, Any]:
    """Return a message with its `events`, `properties` and `size`, and up to 64 KiB of its `body`, also in `hex`."""
    return session.live.message(message).as_dict() | asdict(session.live.content(message))


@router.post("/messages/{id}/redeliver")
def redeliver_message(session: CurrentSession, message: MessageId) -> dict[str, Any]:
    """Store a message in its queue again, with the same message id. Every group of its topic receives it."""
    session.live.redeliver(message)
    return {}


@router.post("/messages/{id}/due")
def make_message_due(session: CurrentSession, message: MessageId) -> dict[str, Any]:
    """Deliver one delayed message now instead of later."""
    session.live.make_due(message)
    return {}


@router.get("/overview")
def get_overview(session: CurrentSession) -> Overview:
    """Return who sends and receives what, the consumer groups, the findings, and what was dropped."""
    return session.live.overview()


@router.get("/verdict")
def get_verdict(session: CurrentSession) -> dict[str, Any]:
    """Judge the clients since the reset. Returns `status`, `violations`, `doubts`, `notes`, `counts` and `text`."""
    verdict = session.verdict()
    addressing = session.addresses.addressing
    return {**verdict.as_dict(), "addressing": addressing, "text": f"{verdict}\nmaster address: {addressing}"}


@router.post("/reset")
def reset(session: CurrentSession) -> dict[str, Any]:
    """Undo the faults that were injected through the API. From now on, messages and verdict cover only new events."""
    session.reset()
    return {}


# -- The application


def create_app(session: Session, token: str) -> ASGIApp:
    """Return the application. It lacks FastAPI's documentation pages, which load scripts from the internet."""
    app = FastAPI(title="rmqkit", version=__version__, docs_url=None, redoc_url=None)
    app.state.session = session
    app.include_router(router)
    app.include_router(page.router)
    for kind in (RmqkitError, RequestValidationError, HTTPException, Exception):
        app.add_exception_handler(kind, _explain)
    return _check_access(app, token)


def _check_access(app: ASGIApp, token: str) -> ASGIApp:
    """Check the host, origin and token. A dependency would run only after FastAPI has read the whole body."""
    error = UsageError("the token is missing or wrong", hint="send `Authorization: Bearer $RMQKIT_API_TOKEN`")
    refusal = _answer(401, error, {"WWW-Authenticate": "Bearer"})

    async def checked(scope: Scope, receive: Receive, send: Send) -> None:
        headers = Headers(scope=scope)
        foreign = foreign_site_error(headers)
        if foreign:
            await _answer(403, foreign)(scope, receive, send)
        elif scope["path"] in page.PUBLIC_PATHS or has_token(headers, token):
            await app(scope, _limited(receive), send)
        else:
            await refusal(scope, receive, send)

    return checked


def _limited(receive: Receive) -> Receive:
    size = 0

    async def limited() -> Message:
        nonlocal size
        message = await receive()
        size += len(message.get("body", b""))
        if size > MAX_BODY_MB << 20:
            raise HTTPException(413, f"the body is larger than the limit of {MAX_BODY_MB} MiB")
        return message

    return limited


def _explain(request: Request, error: Exception) -> JSONResponse:
    asked = f"{request.method} {request.url.path}"
    if isinstance(error, RmqkitError):
        status = next(status for kind, status in _STATUS.items() if isinstance(error, kind))
        return _answer(status, _session(request).with_names(error))
    if isinstance(error, RequestValidationError):
        details = [f"{'.'.join(map(str, item['loc']))}: {item['msg']}" for item in error.errors()]
        hint = "see docs/serve.md; a body is a JSON object with Content-Type: application/json"
        return _answer(400, UsageError(f"{asked} is invalid", details=details, hint=hint))
    if isinstance(error, HTTPException):
        return _answer(error.status_code, UsageError(f"{asked}: {error.detail}", hint="see docs/serve.md"))
    details = "".join(traceback.format_exception(error)).splitlines()
    return _answer(500, RmqkitError(f"{asked} hit a bug in rmqkit", details=details, hint="please report it"))


def _answer(status: int, error: RmqkitError, headers: Mapping[str, str] | None = None) -> JSONResponse:
    body = Error(error=error.what, details=list(error.details), hint=error.hint, text=str(error))
    return JSONResponse(body.model_dump(), status, headers)
