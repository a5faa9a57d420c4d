"""An engine that measures which code an input reaches: libFuzzer, with atheris.

    python -m tests.fuzz.coverage TARGET [options of libFuzzer] [corpus]

`python -m tests.fuzz --engine coverage` starts a process for each target, because libFuzzer ends
its process. It needs atheris, which is only in the dependency group `fuzz`, because it has no
wheels for some platforms.
"""

import sys


def main() -> None:
    import atheris

    name = sys.argv.pop(1)
    with atheris.instrument_imports(include=["klamm", "klamm_tools", "controller", "broker"]):
        from tests.fuzz.engine import attempt
        from tests.fuzz.targets import TARGETS
    target = TARGETS[name]

    def one(data: bytes) -> None:
        attempt(target, data)

    atheris.Setup(sys.argv, one)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
