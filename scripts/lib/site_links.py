"""A hook for MkDocs that adds linked files outside docs/ to the site, so that the same links work there and in git.

A link to a missing file stays as it is, and MkDocs reports it.
"""

from __future__ import annotations

import posixpath
import re
from functools import partial
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

CODE_OR_LINK = re.compile(r"(?s)```.*?```|`[^`]+`|(?<=\]\()(?P<path>[^)#:\s]+)(?=[)#])")
IMAGES = (".gif", ".jpg", ".png", ".svg")
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Follow the links of all pages, including those that this adds."""
    docs = Path(config.docs_dir).resolve()
    root = docs.parent
    ahead = [(docs / file.src_uri, file) for file in files.documentation_pages()]

    def include(path: Path) -> str:
        if path.is_dir() and (path / "README.md").exists():
            path /= "README.md"
        if path.is_relative_to(docs):
            return path.relative_to(docs).as_posix()
        name = path.relative_to(root).as_posix()
        uri = _uri(name)
        if uri not in files.src_uris:
            file = File.generated(config, uri, content=_content(path, name), inclusion=InclusionLevel.NOT_IN_NAV)
            files.append(file)
            if path.suffix == ".md":
                ahead.append((path, file))
        return uri

    def rewrite(source: Path, page: File, match: re.Match[str]) -> str:
        target = (source.parent / (match["path"] or "")).resolve()
        if match["path"] and target.exists() and target.is_relative_to(root):
            return posixpath.relpath(include(target), posixpath.dirname(page.src_uri) or ".")
        return match[0]

    for path in sorted(root.glob("*.md")):
        include(path)
    while ahead:
        source, page = ahead.pop()
        page.content_string = CODE_OR_LINK.sub(partial(rewrite, source, page), page.content_string)
    return files


def on_page_content(html: str, **_: object) -> str:
    """Unescape the pipes in a table's code, as GitHub does."""
    return re.sub(r"(?s)<table>.*?</table>", lambda table: table[0].replace(r"\|", "|"), html)


def _uri(name: str) -> str:
    uri = f"repository/{name}".replace("/.", "/dot-")  # web servers hide dot files
    return uri if name.endswith((".md", *IMAGES)) else f"{uri}.md"


def _content(path: Path, name: str) -> str | bytes:
    if path.suffix in (".md", *IMAGES):
        return path.read_bytes()
    if path.is_dir():
        text = "\n".join(sorted(child.name for child in path.glob("[!._]*")))
    else:
        text = path.read_text(encoding="utf-8")
    return f"{NOT_SEARCHED}# `{name}`\n\n``````{path.suffix[1:]}\n{text}\n``````\n"
