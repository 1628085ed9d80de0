"""The cases, by topic; importing a module registers its cases."""

from . import advisories, batches, consumers, control, json_keys, mirrors, monitoring, priority, protocol, publish, push, reads, retention, sdk, stream_features, streams, sums  # noqa: F401
