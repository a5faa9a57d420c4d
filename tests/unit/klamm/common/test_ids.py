"""Random ids."""

from uuid import UUID

import pytest

from klamm.common.ids import format_uuid, parse_uuid, uuid_from


@pytest.mark.parametrize("first_bits", range(64))
def test_no_id_begins_with_a_dash(first_bits: int) -> None:
    """`kafka-topics --topic-id -0JFR9RaQ-OgMBCaxhkPrA` would take it for an option."""
    new = uuid_from((first_bits << 122) + 4_711)
    assert not format_uuid(new).startswith("-")
    assert new.version == 4
    assert parse_uuid(format_uuid(new)) == new != UUID(int=0)
