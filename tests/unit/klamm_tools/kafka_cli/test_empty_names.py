"""A shell variable that is not set makes an empty option. librdkafka can abort the process then."""

from types import ModuleType

import pytest

from klamm_tools.kafka_cli import console_consumer, console_share_consumer


@pytest.mark.parametrize("tool", [console_consumer, console_share_consumer])
@pytest.mark.parametrize("names", [("", "group"), ("topic", "")], ids=["no topic", "no group"])
def test_console_consumers_refuse_empty_names(
    tool: ModuleType, names: tuple[str, str], capsys: pytest.CaptureFixture[str]
) -> None:
    topic, group = names
    options = ["--bootstrap-server", "127.0.0.1:1", "--topic", topic, "--group", group]
    with pytest.raises(SystemExit):
        tool.run(options)
    assert "should not be an empty string" in capsys.readouterr().err
