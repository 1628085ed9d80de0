"""Derives the length of an outage from a publisher's record. Infinity means that the outage outlasted the fault."""

import math
from collections.abc import Sequence
from itertools import pairwise, takewhile

from failover_publisher import Publish

PROMPT_SECONDS = 0.5
STEADY_SECONDS = 1.5


def is_steady(publishes: Sequence[Publish], now: float) -> bool:
    """Whether every publish of the last STEADY_SECONDS that can be judged was acknowledged within PROMPT_SECONDS."""
    until = now - PROMPT_SECONDS
    recent = takewhile(lambda publish: publish.sent >= until - STEADY_SECONDS, reversed(publishes))
    delays = [(publish.acked or math.inf) - publish.sent for publish in recent if publish.sent <= until]
    return max(delays, default=math.inf) <= PROMPT_SECONDS


def longest_gap(publishes: Sequence[Publish], began: float, ended: float) -> float:
    """The longest time without an acknowledgement."""
    acks = sorted(acked for publish in publishes if (acked := publish.acked) and began < acked < ended)
    gaps = [later - earlier for earlier, later in pairwise([began, *acks, ended])]
    return math.inf if gaps[-1] == max(gaps) > PROMPT_SECONDS else max(gaps)


def first_acks(publishes: Sequence[Publish], streams: Sequence[str], applied: float, ended: float) -> list[float]:
    """When each stream first acknowledged a publish that was sent once the fault was in place."""
    first = dict.fromkeys(streams, math.inf)
    for publish in publishes:
        if publish.sent >= applied and (acked := publish.acked) and acked < ended:
            first[publish.stream] = min(first[publish.stream], acked)
    return list(first.values())
