"""Each changed byte of a small file is noticed, also in its checksum."""

import pytest

from klamm.storage.checksummed_text import decode_json, decode_lines, encode_json, encode_lines

FIELDS: dict[str, object] = {"leaderId": 2, "leaderEpoch": 7}
KEYS = frozenset(FIELDS)
LINES = b"version=1\nnode.id=3\n"


def test_files_can_be_written_and_read() -> None:
    sealed = encode_json(FIELDS)
    assert sealed.startswith(b'{"leaderId":2,"leaderEpoch":7,"crc32c":"')
    assert decode_json(sealed, KEYS) == FIELDS
    assert decode_lines(encode_lines(LINES)) == LINES


def test_only_kafkas_json_needs_no_checksum() -> None:
    assert decode_json(b'{"leaderEpoch": 7, "leaderId": 2}', KEYS) == FIELDS
    with pytest.raises(ValueError, match="checksum"):
        decode_json(b'{"leaderEpoch": 7, "leaderId": 2}')


@pytest.mark.slow
def test_each_changed_byte_is_noticed() -> None:
    for data, opened in ((encode_json(FIELDS), decode_json), (encode_lines(LINES), decode_lines)):
        for at in range(len(data)):
            for value in range(256):
                if value == data[at]:
                    continue
                damaged = data[:at] + bytes([value]) + data[at + 1 :]
                with pytest.raises(ValueError, match="it"):
                    opened(damaged, KEYS) if opened is decode_json else decode_lines(damaged)


def test_incomplete_and_repeated_content_is_refused() -> None:
    sealed = encode_json(FIELDS)
    for size in range(len(sealed)):
        with pytest.raises(ValueError, match="it"):
            decode_json(sealed[:size], KEYS)
    with pytest.raises(ValueError, match="it"):
        decode_json(sealed + sealed, KEYS)
    lines = encode_lines(LINES)
    for size in range(len(lines)):
        with pytest.raises(ValueError, match="it"):
            decode_lines(lines[:size])
    with pytest.raises(ValueError, match="it"):
        decode_lines(lines + b"node.id=4\n")


@pytest.mark.parametrize("data", [b"", b"[]", b"7", b"{}", b"\xff", b"[" * 100_000, b"1" * 5_000])
def test_invalid_content_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"it|limit"):
        decode_json(data, KEYS)
