"""Hides what rightly differs between two servers or two runs."""

import re

TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)")
ZERO = "0001-01-01T00:00:00Z"


def mask_text(text: str) -> str:
    text = TIME.sub(lambda m: "<zero time>" if m.group(0) == ZERO else "<time>", text)
    text = re.sub(r"_INBOX\.[A-Za-z0-9]+", "<inbox>", text)
    # What exactly is wrong with JSON is worded by each server's own decoder.
    text = re.sub(r"(invalid JSON: ).+", r"\1<detail>", text)
    # $JS.ACK.<stream>.<consumer>.<delivered>.<sseq>.<cseq>.<time>.<pending>
    text = re.sub(r"(\$JS\.ACK(?:\.[^.\s]+){5})\.\d{16,}\.", r"\1.<ns>.", text)
    return text
