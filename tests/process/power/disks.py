"""File systems on loop devices whose power can be cut. Linux only, and as root.

A cut is the ioctl with which xfstests simulates one: the kernel shuts the file system down, and
writes neither dirty pages nor its journal. The next mount recovers it.
"""

import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

IMAGE_BYTES = 1024 * 1024 * 1024
"""The image is a sparse file."""
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
PROOF_BYTES = 100_000


class UnavailableError(Exception):
    """This machine cannot cut the power of a file system. The message says why."""


class Disk:
    """A mounted ext4 file system. Create it with `new_disk`."""

    def __init__(self, path: Path, image: Path) -> None:
        self.path = path
        self._image = image

    def mount(self) -> None:
        run("mount", "-o", "loop", self._image, self.path)

    def unmount(self) -> None:
        run("umount", self.path)

    def writes(self) -> int:
        """How many writes the device has completed."""
        return int((_in_sysfs(self.path.stat().st_dev) / "stat").read_text().split()[4])

    def write_back_all(self) -> None:
        """Write all dirty pages, as Linux does after half a minute."""
        run("sync", "--file-system", self.path)

    def write_back_some(self, rng: Random, share: float) -> None:
        """Write the dirty pages of this share of the files. No process may use them."""
        for path in sorted(self.path.rglob("*")):
            if path.is_file() and rng.random() < share:
                with path.open("rb") as file:
                    os.fsync(file.fileno())

    def cut_power(self) -> None:
        """Lose what is not on the disk, and mount it again. No process may use it."""
        self.fail()
        self.mount_again()

    def mount_again(self) -> None:
        """Mount what is on the disk after `fail`."""
        self.unmount()
        # A container that has started meanwhile keeps the failed file system in its mount
        # namespace, and mounting the same image would return that one.
        if any(map(self._is_image_of, Path("/sys/block").glob("loop*"))):
            copy = self._image.with_suffix(".copy")
            run("cp", "--sparse=always", self._image, copy)
            copy.replace(self._image)
        self.mount()

    def _is_image_of(self, loop_device: Path) -> bool:
        try:
            return self._image.samefile((loop_device / "loop" / "backing_file").read_text().strip())
        except OSError:  # The device is not in use.
            return False

    def fail(self) -> None:
        """Let all further operations fail with EIO, and write nothing more to the disk."""
        root = os.open(self.path, os.O_RDONLY)
        try:
            backing_file = _in_sysfs(os.fstat(root).st_dev) / "loop" / "backing_file"
            image = Path(backing_file.read_text().strip())
            if not image.samefile(self._image):  # Not an assertion, which Python may leave out.
                raise RuntimeError(f"{self.path} is not the file system that was made for it")
            fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(root)


@contextmanager
def new_disk(path: Path) -> Iterator[Disk]:
    """An empty file system at a new path.

    Raises:
        UnavailableError.
    """
    image = path.with_suffix(".image")
    path.mkdir()
    image.touch()
    os.truncate(image, IMAGE_BYTES)
    disk = Disk(path, image)
    try:
        run("mkfs.ext4", "-q", "-F", "-b", "4096", image)
        disk.mount()
    except (OSError, subprocess.CalledProcessError) as error:
        raise UnavailableError(f"cannot mount ext4 on a loop device: {error}") from error
    try:
        yield disk
    finally:
        disk.unmount()
        image.unlink()


def prove_that_cuts_lose_data(path: Path) -> None:
    """Check that a cut keeps synced bytes and loses others. Otherwise no trial could fail."""
    data = os.urandom(PROOF_BYTES)
    with new_disk(path) as disk:
        with (disk.path / "file").open("wb", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())
            file.write(data)
        disk.cut_power()
        left = (disk.path / "file").read_bytes()
    assert left.startswith(data), "a cut has lost bytes that were synced"
    assert left != 2 * data, "a cut has kept all bytes that were not synced"


def run(*command: str | Path) -> None:
    """Run a command, and discard its output.

    Raises:
        OSError, CalledProcessError.
    """
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def _in_sysfs(device: int) -> Path:
    return Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
