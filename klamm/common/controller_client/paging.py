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
    """The responses to a query, from the first page to the last. All show the metadata at the same
    offset, also if it changes meanwhile, or if another controller has to take over.

        async for page in pages(controllers.list_topics, ListTopicsRequest()):
            ...

    Args:
        query: A method of `ControllerClient` whose responses have a `next_page_token`.
        request: The request for the first page. It is not modified.

    Raises:
        CompactedError: The state of the first page is no longer available. Begin again.
        KlammError: As `query`.
    """
    request = copy(request)
    while True:
        response = await query(request)
        request.page_token = response.next_page_token
        yield response
        if not request.page_token:
            return
