"""Makes sure that Ctrl-C always interrupts a command.

Python raises KeyboardInterrupt wherever the main thread happens to be. If that is inside a
`__del__` method or a weakref callback, Python only prints the exception and the command keeps
running.
"""

import _thread
import signal
import sys
import threading
import time

REPEAT_AFTER_S = 0.01
"""The main thread has to leave the callback first. If it has not, the signal is repeated again."""


def repeat_lost_interrupts() -> None:
    """From now on, resend SIGINT whenever Python has to ignore a KeyboardInterrupt. Call this in
    the main thread."""
    report = sys.unraisablehook
    main_thread = threading.get_ident()

    def repeat() -> None:
        time.sleep(REPEAT_AFTER_S)
        signal.pthread_kill(main_thread, signal.SIGINT)

    def on_ignored(ignored: "sys.UnraisableHookArgs") -> None:
        if not issubclass(ignored.exc_type, KeyboardInterrupt):
            report(ignored)
        elif not sys.is_finalizing():
            # `Thread.start` waits for the thread, so on a busy machine the signal would arrive
            # within this hook, and be lost for good.
            _thread.start_new_thread(repeat, ())

    sys.unraisablehook = on_ignored
