"""Checks a method's arguments against its annotations, before they are sent to the host.

Checking in the test process gives better errors, because the host could not name the offending
argument or a class defined by the test.
"""

import inspect
import os
import reprlib
from collections.abc import Callable
from functools import cache, wraps
from numbers import Integral, Real
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, get_args, get_origin

from klamm_tools.local_cluster.host.remote import P, Result

__tracebackhide__ = True  # pytest omits this module from the traceback of a failed test.

_ACCEPTED: dict[object, type] = {Any: object, int: Integral, float: Real, Path: os.PathLike}
"""The annotations that accept more than their own instances."""

_signature = cache(inspect.signature)


def check(function: Callable[..., object], /, *args: object, **kwargs: object) -> None:
    """Check the arguments of a method or an operation, without `self` or the harness. The items of
    collections are not checked.

    Raises:
        TypeError: An argument is missing, unknown or of the wrong type. The message names it.
    """
    signature = _signature(function)
    name = function.__qualname__.removesuffix(".__init__").rpartition(".")[2]
    parameters = [*signature.parameters.values()][1:]
    try:
        bound = signature.bind(None, *args, **kwargs).arguments
    except TypeError as error:
        usage = inspect.Signature(
            [argument.replace(annotation=argument.empty) for argument in parameters]
        )
        raise TypeError(f"{name}: {error}; the arguments are {usage}") from None
    for parameter in parameters:
        if parameter.kind is parameter.VAR_POSITIONAL:
            for value in bound.get(parameter.name, ()):
                _check_type(f"{name}: each of *{parameter.name}", value, parameter.annotation)
        elif parameter.kind is parameter.VAR_KEYWORD:
            for key, value in bound.get(parameter.name, {}).items():
                _check_type(f"{name}: {key}", value, parameter.annotation)
        elif parameter.name in bound:
            _check_type(f"{name}: {parameter.name}", bound[parameter.name], parameter.annotation)


def checked(method: Callable[P, Result]) -> Callable[P, Result]:
    """Let a method `check` its arguments."""

    @wraps(method)
    def checking(*args: P.args, **kwargs: P.kwargs) -> Result:
        check(method, *args[1:], **kwargs)
        return method(*args, **kwargs)

    return checking


def _check_type(subject: str, value: object, annotation: Any) -> None:
    """Check one value.

    Raises:
        TypeError: The value does not fit the annotation. The message begins with `subject`.
    """
    options = get_args(annotation) if isinstance(annotation, UnionType) else (annotation,)
    kinds: list[Any] = [get_origin(option) or option for option in options]
    if isinstance(value, tuple(_ACCEPTED.get(kind, kind) for kind in kinds)):
        return
    expected = " or ".join("None" if kind is NoneType else kind.__name__ for kind in kinds)
    got = reprlib.repr(value)
    if inspect.isroutine(value):
        got = f"the function {value.__name__}; call it"
    elif inspect.iscoroutine(value):
        got = f"the coroutine {value.__name__}, which was not awaited"
    raise TypeError(f"{subject} must be {expected}, got {got}")
