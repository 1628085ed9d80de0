"""Decides whether a conformance case passes, given its two transcripts and its listed difference."""

import difflib

# Prefixes of transcript lines: the case raised, a condition of its own was false, or its streams were not deleted.
EXCEPTION, UNMET, CLEANUP = "EXCEPTION ", "UNMET ", "CLEANUP "


def difference(reference: list[str], ours: list[str]) -> list[str]:
    """The lines that differ: `-` from nats-server, `+` from the server under test."""
    # A failed cleanup counts only against the server under test.
    reference = [line for line in reference if not line.startswith(CLEANUP)]
    lines = list(difflib.unified_diff(reference, ours, n=0, lineterm=""))
    return [line for line in lines[2:] if not line.startswith("@@")]


def problems(reference: list[str], ours: list[str], listed: list[str]) -> list[str]:
    """Why the case fails; empty if it passes. Equal transcripts prove nothing unless the case works on nats-server."""
    if broken := [line for line in reference if line.startswith((EXCEPTION, UNMET))]:
        return ["the case fails on nats-server:", *broken]
    if not reference or not ours:
        return ["a transcript is empty"]
    found = difference(reference, ours)
    if found == listed:
        return []
    if not found:
        return ["the difference listed in differences.md no longer occurs"]
    return ["this difference is not listed in differences.md:", *found]
