"""Decide which requests may reach the HTTP API and the live page. See SECURITY.md."""

import re
import secrets
from typing import Final

from starlette.datastructures import Headers

from rmqkit.errors import UsageError

# Whoever owns a public name can point it at this machine (DNS rebinding). Nobody owns these.
_PRIVATE_HOST: Final = re.compile(
    r"""(
        \d+\.\d+\.\d+\.\d+ | \[[0-9a-f:.]+\]
        | [\w-]+                             # localhost, or a service of Compose
        | [\w.-]+\.(localhost|internal)      # such as host.docker.internal
    )(:\d+)?                                 # any port, because it may be mapped
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)


def foreign_site_error(headers: Headers) -> UsageError | None:
    """Return the error for a request that another web site may have caused."""
    host = headers.get("host", "")
    if not _PRIVATE_HOST.fullmatch(host):
        hint = "use an IP address, a name without a dot, or a name that ends in .localhost or .internal"
        return UsageError(f"requests for the host {host!r} are refused", hint=hint)
    origin = headers.get("origin")
    if origin not in (None, f"http://{host}"):
        return UsageError(f"requests from {origin!r} are refused", hint="open the page that `rmqkit serve` names")
    return None


def has_token(headers: Headers, token: str) -> bool:
    """Return whether a request has the token. It is never a cookie, which browsers send to every port of a host."""
    scheme, _, given = headers.get("authorization", "").partition(" ")
    return scheme.lower() == "bearer" and secrets.compare_digest(given.encode("latin-1"), token.encode())
