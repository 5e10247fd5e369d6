"""Names for what a test creates outside its folder."""

import os
import secrets


def own_name(kind: str) -> str:
    """Return a new name with the id of this process, by which ``scripts/test`` recognizes its own leftovers."""
    return f"rmqkit-{kind}-{os.getpid()}-{secrets.token_hex(3)}"
