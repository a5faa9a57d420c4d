"""What `klamm tour` leaves of its temporary directory when it fails."""

import tempfile
from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm_tools.cli.tour import tour
from klamm_tools.local_cluster import lifecycle


@pytest.mark.slow
@pytest.mark.parametrize(
    ("message", "is_kept"),
    [("See {directory}/logs/controller-1.log.", True), ("The port is in use.", False)],
)
def test_the_directory_is_kept_if_the_error_refers_to_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, message: str, is_kept: bool
) -> None:
    def fail(request: lifecycle.Request, on_progress: object) -> None:
        raise StartError(message.format(directory=request.directory))

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(lifecycle, "run", fail)
    with pytest.raises(StartError):
        tour(no_tour=True)
    assert any(tmp_path.glob("klamm-tour-*")) == is_kept
