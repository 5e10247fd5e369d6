"""The live page: three files without data, and the parts that its script polls. See docs/serve.md."""

from dataclasses import fields
from functools import cache
from typing import Final

from fastapi import APIRouter, Request
from fastapi.responses import HTMLResponse, Response
from jinja2 import Environment

from rmqkit.errors import NotFoundError, plural
from rmqkit.faults.registry import fault_schemas, registered_faults
from rmqkit.history import EventKind
from rmqkit.report.bodies import hex_dump, is_plain_text, preformatted
from rmqkit.report.json_text import indent_json, without_escapes
from rmqkit.report.message_path import path_of
from rmqkit.report.templating import TEMPLATE_FOLDER, prepare_value, style, templates
from rmqkit.services.api.session import Addresses, Session
from rmqkit.services.interceptor.producers import BODY_CHARACTERS
from rmqkit.services.message_faults import MessageFault

PUBLIC_PATHS: Final = ("/", "/live.css", "/live.js")
"""A browser loads these before the script can send the token."""
_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
}

router = APIRouter(include_in_schema=False)


@router.get("/")
def get_page() -> Response:
    schemas = {schema["title"]: schema for schema in fault_schemas()}
    faults = {kind: schemas[kind] for kind in sorted(registered_faults(MessageFault))}
    shared_fields = {"fault", *(field.name for field in fields(MessageFault))}
    html = _templates().get_template("live.html.jinja").render(faults=faults, shared_fields=shared_fields)
    return HTMLResponse(html, headers=_HEADERS)


@router.get("/live.css")
def get_style() -> Response:
    return Response(style() + _read("trials.css") + _read("live.css"), headers=_HEADERS, media_type="text/css")


@router.get("/live.js")
def get_script() -> Response:
    return Response(_read("live.js"), headers=_HEADERS, media_type="text/javascript")


@router.get("/page/traffic")
def show_traffic(request: Request, topic: str = "") -> Response:
    return _part("traffic", overview=_session(request).live.overview(), topic=topic)


@router.get("/page/findings")
def show_findings(request: Request) -> Response:
    return _part("findings", findings=_session(request).live.findings())


@router.get("/page/faults")
def show_faults(request: Request) -> Response:
    return _part("faults", faults=_session(request).faults())


@router.get("/page/cluster")
def show_cluster(request: Request) -> Response:
    return _part("cluster", brokers=_session(request).live.brokers(), addresses=_addresses(request))


@router.get("/page/messages")
def show_messages(
    request: Request, *, key: str = "", topic: str = "", dead_letters: bool = False, start: str = ""
) -> Response:
    live = _session(request).live
    return _part(
        "messages",
        page=live.messages(key=key.strip(), topic=topic, dead_letters=dead_letters, start=start),
        dropped=live.dropped,
        addresses=_addresses(request),
        key=key,
        topic=topic,
        dead_letters=dead_letters,
    )


@router.get("/page/message")
def show_message(request: Request, opened: str = "") -> Response:
    if not opened:
        return HTMLResponse(headers=_HEADERS)
    live = _session(request).live
    try:
        return _part("message", message=live.message(opened), content=live.content(opened), dropped=live.dropped)
    except NotFoundError as error:
        raise NotFoundError("rmqkit no longer has this message: it was dropped, or the page was reset") from error


def _session(request: Request) -> Session:
    session: Session = request.app.state.session
    return session


def _addresses(request: Request) -> Addresses:
    return _session(request).addresses_for(request.scope["client"][0], request.scope["server"][0])


def _part(name: str, **values: object) -> Response:
    macro = getattr(_templates().get_template("live_parts.html.jinja").module, name)
    return HTMLResponse(macro(**values), headers=_HEADERS)


def _read(name: str) -> str:
    return (TEMPLATE_FOLDER / name).read_text(encoding="utf-8")


@cache
def _templates() -> Environment:
    environment = templates(finalize=prepare_value)
    functions = (hex_dump, indent_json, is_plain_text, path_of, plural, preformatted, without_escapes)
    environment.globals.update({each.__name__: each for each in functions})
    environment.globals.update(EventKind=EventKind, BODY_CHARACTERS=BODY_CHARACTERS)
    return environment
