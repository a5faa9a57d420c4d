"""Pagination in which every page reflects the same version of the metadata (AIP-158).

A page token includes that version's offset, so any controller can serve the next page:

    offset : checksum of the query : cluster uid : key of the last item : checksum

The uid is empty until the first leader of a new cluster has written it.
"""

import re
import zlib
from typing import NamedTuple, Protocol
from urllib.parse import quote, unquote

from controller.server.freshness import Freshness, check_consistency
from controller.server.own_identity import OwnIdentity, check_issuer
from klamm.common.identity import Identity
from klamm.common.ids import Offset
from klamm.metadata.image import MetadataImage
from klamm.rpc.status import BadRequestError
from klamm.v1 import metadata_pb2 as pb

TOKEN_CHARACTERS_MAX = 512 * 1024
"""The longest page token. Callers can forge tokens, and decoding one holds the event loop. It has
room for the longest key of any stored item: a config name of 32,768 characters, with up to twelve
characters for each."""

_TOKEN_BODY = re.compile(
    r"(?P<offset>\d{1,18}):(?P<query>[0-9a-f]{8}):(?P<cluster_uid>[\w-]*):"
    # Only what `quote` writes, because other text takes several times as long to decode.
    r"(?P<after>(?:[\w.~/-]|%[0-9A-F]{2})++)",
    re.ASCII,
)


class PagedRequest(Protocol):
    @property
    def consistency(self) -> pb.Consistency: ...

    @property
    def page_token(self) -> str: ...


class Page(NamedTuple):
    """The metadata image and the starting position for one page of a list."""

    image: MetadataImage
    after: str
    """The key of the last item of the previous page; empty for the first page."""
    offset: Offset
    """The offset at which an EXACT read returns `image`."""
    query: str
    """A checksum of the cluster id, request type and filters, which ties a token to its query."""


class Pages:
    """Converts between page tokens and the images that they stand for."""

    def __init__(self, identity: OwnIdentity, freshness: Freshness) -> None:
        self._identity = identity
        self._freshness = freshness

    async def begin(self, request: PagedRequest, *filters: object) -> Page:
        """Find the page that a request asks for.

        Args:
            filters: The request fields that select items. They must not change between pages.

        Raises:
            BadRequestError: The consistency is invalid, or the token is damaged or belongs to
                another query or cluster.
            UnreachableError, CompactedError: See `Freshness.image`.
        """
        consistency = request.consistency
        is_exact = consistency.level == pb.CONSISTENCY_LEVEL_EXACT
        cluster_id = self._identity.current.cluster_id
        query = _checksum(repr((cluster_id, type(request).__name__, filters)))
        if not request.page_token:
            image = await self._freshness.image(consistency)
            offset = Offset(consistency.offset) if is_exact else image.provenance.offset
            return Page(image, "", offset, query)

        check_consistency(consistency)
        offset, after, issuer = _parse(request.page_token, query)
        check_issuer("page_token", issuer, self._identity.current)
        if (is_exact and offset != consistency.offset) or offset < consistency.min_offset:
            raise _invalid(f"was issued at offset {offset}, which conflicts with `consistency`")
        exact = pb.Consistency(
            level=pb.CONSISTENCY_LEVEL_EXACT, offset=offset, timeout_ms=consistency.timeout_ms
        )
        try:
            image = await self._freshness.image(exact)
        except BadRequestError:
            raise _invalid(f"belongs to offset {offset}, beyond the end of the log") from None
        # Check again, because a controller with an empty log may have just learned the cluster uid.
        check_issuer("page_token", issuer, self._identity.current)
        return Page(image, after, offset, query)

    def next_token(self, page: Page, last: str) -> str:
        """Return the token for the page after the key `last`, or "" if `last` is empty."""
        if not last:
            return ""
        self._freshness.past.keep(page.offset, page.image)
        cluster_uid = self._identity.current.cluster_uid
        body = f"{page.offset}:{page.query}:{cluster_uid}:{quote(last)}"
        return f"{body}:{_checksum(body)}"


def _parse(token: str, query: str) -> tuple[Offset, str, Identity]:
    """Return a page token's offset, last key and issuing cluster.

    Raises:
        BadRequestError: The token is damaged or belongs to a different query.
    """
    if len(token) > TOKEN_CHARACTERS_MAX:
        raise _invalid(f"must be at most {TOKEN_CHARACTERS_MAX} characters long, got {len(token)}")
    body, _, checksum = token.rpartition(":")
    parts = _TOKEN_BODY.fullmatch(body)
    if parts is None or checksum != _checksum(body):
        raise _invalid("is damaged or is not a next_page_token")
    if parts["query"] != query:
        raise _invalid(
            "belongs to another query or cluster; only page_size may change between pages"
        )
    issuer = Identity(cluster_uid=parts["cluster_uid"])
    return Offset(int(parts["offset"])), unquote(parts["after"]), issuer


def _invalid(reason: str) -> BadRequestError:
    return BadRequestError({"page_token": reason})


def _checksum(text: str) -> str:
    return f"{zlib.crc32(text.encode()):08x}"
