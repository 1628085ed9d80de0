"""The cases, by topic; importing a module registers its cases."""

from . import advisories, batches, consumers, control, priority, protocol, publish, push, reads, retention, sdk, streams  # noqa: F401
