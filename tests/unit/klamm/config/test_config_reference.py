"""docs/reference/configuration.md has the content of the tables."""

from pathlib import Path

import pytest

from klamm.config.group_keys import GROUP_KEYS
from klamm.config.reference import reference_json, reference_markdown
from klamm.config.security_keys import SECURITY_KEYS
from klamm.config.settings import ALL_KEYS
from klamm.config.topic_keys import BROKER_SYNONYMS, COARSER_UNITS, TOPIC_KEYS

ROOT = Path(__file__).resolve().parents[4]
PAGE = ROOT / "docs" / "reference" / "configuration.md"

READ_BY_CONFIG = {
    "process.roles",
    "listener.security.protocol.map",
    "controller.listener.names",
    "klamm.profile",
    "klamm.quorum.begin.alone",
    "security.inter.broker.protocol",
    "internal.segment.bytes",
    # Others read these by `throttles.Side`.
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
    # Klamm determines the type by the file's content.
    "ssl.keystore.type",
    "ssl.truststore.type",
}
"""Keys that only `klamm/config` reads, because they determine the meaning of others."""


SECURITY = ROOT / "klamm" / "config" / "security.py"


def test_the_page_is_up_to_date() -> None:
    assert PAGE.read_text() == reference_markdown(), "run: make docs"


def test_all_keys_are_described() -> None:
    names = [row["name"] for row in reference_json()]
    assert names == [*ALL_KEYS, *TOPIC_KEYS, *GROUP_KEYS]
    page = reference_markdown()
    assert [key for key in ALL_KEYS if f"`{key}`" not in page] == []


def test_cells_contain_no_separators() -> None:
    assert not [key.name for key in ALL_KEYS.values() if "|" in key.doc or "\n" in key.doc]


@pytest.mark.slow
def test_each_key_with_an_effect_is_used_by_the_code() -> None:
    sources = [
        path for room in ("klamm", "controller", "broker") for path in ROOT.glob(f"{room}/**/*.py")
    ]
    only_translate = (ROOT / "klamm/config", ROOT / "klamm_tools/container")
    code = "".join(path.read_text() for path in sources if path.parent not in only_translate)
    topic_key = {synonym: key for key, synonym in BROKER_SYNONYMS.items()}
    topic_key |= {name: key for key, names in COARSER_UNITS.items() for name, _ in names}

    def is_read(name: str) -> bool:
        field = topic_key.get(name, name).removeprefix("klamm.").replace(".", "_")
        return f".{field}" in code

    def protects(name: str) -> bool:
        """Whether the key belongs to a listener. These are read by name."""
        text = SECURITY.read_text()
        short = name.removeprefix("ssl.").removeprefix("sasl.oauthbearer.")
        return name in SECURITY_KEYS and (f'"{name}"' in text or f'"{short}"' in text)

    protected = set(filter(protects, ALL_KEYS))
    effective = [key.name for key in (*ALL_KEYS.values(), *TOPIC_KEYS.values()) if key.effect]
    assert {name for name in effective if not is_read(name)} - protected == READ_BY_CONFIG
