"""Serves the installed documentation, so that it can be read in a browser offline."""

from itertools import pairwise
from posixpath import normpath

from fastapi import APIRouter, HTTPException
from fastapi.responses import FileResponse, HTMLResponse, Response
from markdown_it import MarkdownIt

from klamm_tools.documentation import directory

routes = APIRouter(include_in_schema=False)


@routes.get("/docs/{path:path}")
def show(path: str) -> Response:
    try:
        file = (directory() / path).resolve()
        is_page = file.is_relative_to(directory()) and file.is_file()
    except (OSError, ValueError):  # No file can have this name: it is too long, or has a NUL.
        is_page = False
    if not is_page:
        raise HTTPException(404, f"page {path} not found")
    if file.suffix != ".md":
        return FileResponse(file)
    return HTMLResponse(page(file.read_text(), str(file.relative_to(directory()))))


def page(markdown: str, path: str) -> str:
    """A page of the documentation as HTML. Headings have the anchors of GitHub. Links to files of
    the repository that are not served here become plain text."""
    parser = MarkdownIt("commonmark", {"html": True}).enable("table")
    tokens = parser.parse(markdown)
    for heading, inline in pairwise(tokens):
        if heading.type == "heading_open":
            heading.attrSet("id", anchor(inline.content))
    is_served = True
    for token in (child for inline in tokens for child in inline.children or ()):
        if token.type == "link_open":
            target = str(token.attrGet("href"))
            is_served = ":" in target or not normpath(f"{path}/../{target}").startswith("..")
        if token.type in ("link_open", "link_close") and not is_served:
            token.tag = "span"
            token.attrs = {}
    body = parser.renderer.render(tokens, parser.options, {})
    return (
        '<!doctype html><html lang="en"><meta charset="utf-8"><title>Klamm</title>'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<link rel="stylesheet" href="/static/style.css"><article>{body}</article></html>'
    )


def anchor(heading: str) -> str:
    kept = (character for character in heading.lower() if character.isalnum() or character in " -_")
    return "".join(kept).replace(" ", "-")
