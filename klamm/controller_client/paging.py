"""Iterates over the pages of a paginated gRPC response."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from copy import copy
from typing import Protocol, TypeVar


class PagedRequest(Protocol):
    page_token: str


class PagedResponse(Protocol):
    next_page_token: str


Request = TypeVar("Request", bound=PagedRequest)
Response = TypeVar("Response", bound=PagedResponse)


async def pages(
    query: Callable[[Request], Awaitable[Response]], request: Request
) -> AsyncGenerator[Response, None]:
    """Yield every page of a query: `async for page in pages(controllers.list_topics, request)`.

    All pages show the metadata at the same offset, even if the metadata changes or another
    controller takes over while you iterate.

    Args:
        query: A method of `ControllerClient` whose responses have a `next_page_token`.
        request: The request for the first page. It is not modified.

    Raises:
        CompactedError: The first page's offset is no longer in the log. Start again.
        KlammError: Anything else that `query` raises.
    """
    request = copy(request)
    while True:
        response = await query(request)
        request.page_token = response.next_page_token
        yield response
        if not request.page_token:
            return
