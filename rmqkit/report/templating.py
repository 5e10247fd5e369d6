"""The templates, colours and style that all pages share. They do not need the extra ``report``."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined, select_autoescape
from markupsafe import Markup

from rmqkit.errors import portable_paths

COLOURS = {
    "surface": ("#ffffff", "#14191f"),
    "ink": ("#1c2329", "#e8ebee"),
    "muted": ("#59646e", "#a3adb7"),
    "grid": ("#e3e7ea", "#2b333b"),
    "fault": ("#fbe3d6", "#452a1d"),
    "edge": ("#c2410c", "#f0824a"),
    "s1": ("#0072b2", "#5ab4ee"),
    "s2": ("#d55e00", "#f58b45"),
    "s3": ("#00795a", "#35c498"),
    "s4": ("#a3457e", "#e59ac6"),
    "s5": ("#8c6a00", "#e7bd3e"),
    "s6": ("#6b767f", "#9ba7b1"),
}
"""Each colour for light and for dark mode. They are the hues of Okabe and Ito, which colour-blind people can
distinguish, adjusted so that thin lines are visible. All are different, so that the page can exchange them."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]")
TEMPLATE_FOLDER = Path(__file__).parent


def templates(*, finalize: Callable[[Any], Any] | None = None) -> Environment:
    """Return the templates of this package. HTML templates escape their values."""
    return Environment(
        loader=FileSystemLoader(TEMPLATE_FOLDER),
        autoescape=select_autoescape(["html.jinja"]),
        undefined=StrictUndefined,
        finalize=finalize,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )


def style() -> str:
    """Return the CSS of the page, with the colours for light and dark mode."""
    light, dark = ("".join(f"--{name}:{tones[theme]};" for name, tones in COLOURS.items()) for theme in (0, 1))
    text = (TEMPLATE_FOLDER / "page.css").read_text(encoding="utf-8")
    return text.replace("/*light*/", light).replace("/*dark*/", dark)


def prepare_value(value: Any) -> Any:
    """Remove this installation's paths from text, and control characters, which are invalid or reverse the text."""
    return sanitize_text(portable_paths(value)) if isinstance(value, str) and not isinstance(value, Markup) else value


def sanitize_text(text: str, limit: int = 0) -> str:
    """Replace control characters in text of the run, and cut it to ``limit`` characters unless that is 0."""
    text = _CONTROL.sub("\N{REPLACEMENT CHARACTER}", text)
    return f"{text[: limit - 1]}…" if limit and len(text) > limit else text
