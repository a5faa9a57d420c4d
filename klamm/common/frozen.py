"""A faster `dataclasses.replace` for frozen dataclasses.

The Raft code makes about forty modified copies per commit. `dataclasses.replace` sets each field in
Python, which takes 2.7 µs for 17 fields, whereas merging two dicts takes 0.3 µs. mypy checks the
arguments just as it does for `dataclasses.replace`.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dataclasses import replace
else:
    _new = object.__new__
    _set = object.__setattr__

    def replace(value, /, **changes):
        """Copy `value` with `changes`. For classes without slots and `__post_init__`."""
        changed = _new(value.__class__)
        _set(changed, "__dict__", value.__dict__ | changes)
        return changed


__all__ = ["replace"]
