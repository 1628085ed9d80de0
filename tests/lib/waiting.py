"""Polling with a deadline."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

Errors = tuple[type[Exception], ...]
# What a probe may keep between its calls in one `wait_until`. None outside of a wait.
wait_memory: ContextVar[dict[str, Any] | None] = ContextVar("wait_memory", default=None)


class Failed(Exception):
    """A check did not hold. The text says what was expected and what was seen."""


def expect(true: object, text: object) -> None:
    if not true:
        raise Failed(text)


def poll[T](
    read: Callable[[], T],
    seconds: float,
    until: Callable[[T], object] = bool,
    interval: float = 0.05,
    retry: Errors = (),
) -> T:
    """Calls `read` until its value satisfies `until`. At the deadline, the last call's value or error is the result."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            value = read()
            if until(value) or time.monotonic() > deadline:
                return value
        except retry:
            if time.monotonic() > deadline:
                raise
        time.sleep(interval)


def eventually[T](check: Callable[[], T], seconds: float = 30) -> T:
    """Repeats `check`, through failed assertions and I/O errors, until it returns something true."""
    result = poll(check, seconds, retry=(AssertionError, OSError))
    assert result, f"still {result!r}"
    return result


def wait_until[T](seconds: float, what: str, probe: Callable[[], T], interval: float = 0.1, retry: Errors = ()) -> T:
    """Repeats `probe` until it returns something true, or raises `Failed`. The probe may raise it to explain itself."""
    errors: Errors = (Failed, *retry)
    outer = wait_memory.set({})
    try:
        value = poll(probe, seconds, interval=interval, retry=errors)
    except errors as error:
        last = str(error) if isinstance(error, Failed) else f"{type(error).__name__}: {error}"
        raise Failed(f"not within {seconds} s: {what}; {last}") from error
    finally:
        wait_memory.reset(outer)
    expect(value, f"not within {seconds} s: {what}; last seen: {value!r}")
    return value


async def eventually_passes(check: Callable[[], Awaitable[None]], seconds: float = 60) -> None:
    """Repeats a coroutine until its assertions hold."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(AssertionError):
            return await check()
        await asyncio.sleep(0.05)
    await check()
