"""JSON messages that have a serde type, read from the source because no live response shows every optional field.

Lines carry the names used on the wire, so renaming a Rust type changes only the tables below.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import schemas
from common import SurfaceError, rust
from schemas import Schema

ADMIN = {
    "accountz-query-request": "AccountzQuery",
    "accstatz-query-request": "AccstatzQuery",
    "config-response": "LoadedConfig",
    "connz-query-request": "ConnzQuery",
    "healthz-query-request": "HealthzQuery",
    "routez-query-request": "RoutezQuery",
    "subsz-query-request": "SubszQuery",
    "consumer-response": "ConsumerReport",
    "consumers-query-request": "ConsumersQuery",
    "consumers-response": "ConsumerPage",
    "error-response": "ErrorBody",
    "durability-step-request": "DurabilityStep",
    "fence-request": "FenceRequest",
    "fence-response": "Fence",
    "group-recover-request": "GroupRecover",
    "group-recover-response": "GroupRecovered",
    "jsz-query-request": "JszQuery",
    "leadership-transfer-request": "LeadershipTransfer",
    "maintenance-request": "Maintenance",
    "memory-response": "MemoryReport",
    "node-request": "NodeChange",
    "node-response": "NodeReport",
    "nodes-response": "NodesReport",
    "recovery-response": "DetailedReport",
    "recovery-history-response": "HistoryReport",
    "removals-response": "Removal",
    "replace-check-response": "ReplaceCheck",
    "restart-check-response": "RestartCheck",
    "stream-delete-request": "StreamDelete",
    "stream-put-request": "StreamPut",
    "stream-response": "StreamReport",
    "streams-response": "StreamList",
    "balance-pause-request": "BalancePause",
    "topology-request": "NodeTopology",
    "topology-response": "TopologyReport",
}
NATS = {
    "account-info-response": "AccountInfo",
    "connect-request": "ConnectOptions",
    "consumer-create-request": "CreateConsumerRequest",
    "consumer-info-response": "ConsumerInfo",
    "consumer-list-request": "ConsumerListRequest",
    "consumer-list-response": "ConsumerListResponse",
    "consumer-names-response": "ConsumerNamesResponse",
    "consumer-pause-request": "PauseRequest",
    "consumer-pause-response": "PauseResponse",
    "consumer-pull-request": "PullRequest",
    "info": "Info",
    "message-delete-request": "MsgDeleteRequest",
    "message-get-request": "MsgSelector",
    "message-get-response": "MsgGetResponse",
    "peer-remove-request": "PeerRequest",
    "stepdown-request": "StepdownRequest",
    "stream-create-request": "StreamConfig",
    "stream-create-response": "StreamCreateResponse",
    "stream-info-request": "StreamInfoRequest",
    "stream-info-response": "StreamInfoResponse",
    "stream-list-request": "StreamListRequest",
    "stream-list-response": "StreamListResponse",
    "stream-names-response": "StreamNamesResponse",
    "stream-restore-request": "RestoreRequest",
    "stream-restore-response": "RestoreResponse",
    "stream-snapshot-request": "SnapshotRequest",
    "stream-snapshot-response": "SnapshotResponse",
    "stream-origins-response": "OriginsInfo",
    "stream-purge-request": "PurgeRequest",
    "stream-purge-response": "PurgeResponse",
    "success-response": "Success",
}
SCALARS = {
    r"[iu](\d+|size)": "integer",
    r"f\d+": "number",
    "bool": "boolean",
    "String|ApiTime|BackupId": "string",
    "Value": "object",
    "Cow<'static, str>": "string",
    "IgnoredAny": "object",
}
STRING_CODECS = ("id_text", "json::base64_bytes")
ATTRIBUTES = r"((?:#\[[^\]]*\]\s*)*)(?:pub(?:\(\w+\))? )?"


def serde_options(attributes: str) -> dict[str, str]:
    text = ",".join(re.findall(r"#\[serde\((.*?)\)\]", attributes, re.S))
    return dict(re.findall(r'(\w+)(?: = "([^"]*)")?', text))


def wire_name(name: str, own: dict[str, str], container: dict[str, str]) -> str:
    snake = re.sub(r"(?<=.)(?=[A-Z])", "_", name).lower()
    spellings = {
        "": name,
        "lowercase": name.lower(),
        "snake_case": snake,
        "kebab-case": snake.replace("_", "-"),
        "camelCase": re.sub(r"_(.)", lambda match: match[1].upper(), snake),
    }
    rule = container.get("rename_all", "")
    if rule not in spellings:
        raise SurfaceError(f'messages.py does not support rename_all = "{rule}", which applies to {name}')
    return own.get("rename", spellings[rule])


class Types:
    """The serde types that some Rust source declares."""

    def __init__(self, code: str) -> None:
        items = re.findall(rf"^{ATTRIBUTES}(struct|enum) (\w+) \{{\n(.*?)^\}}", code, re.S | re.M)
        self.items = {name: (attrs, kind, body) for attrs, kind, name, body in items if "erialize" in attrs}
        self.wire_enums = dict(re.findall(r"^wire_enum! \{\s*(\w+),(.*?)^\}", code, re.S | re.M))
        self.aliases = dict(re.findall(r"^pub type (\w+) = (.*);", code, re.M))

    def schema(self, name: str) -> Schema:
        name = re.sub(r"\w+::", "", self.aliases.get(name, name))
        if inner := re.fullmatch(r"(?:Option|Box)<(.*)>", name):
            return self.schema(inner[1])
        if inner := re.fullmatch(r"Vec<(.*)>", name):
            return {"type": "array", "items": self.schema(inner[1])}
        if inner := re.fullmatch(r"\w+Map<String, (.*)>", name):
            return {"type": "object", "additionalProperties": self.schema(inner[1])}
        for pattern, scalar in SCALARS.items():
            if re.fullmatch(pattern, name):
                return {"type": scalar}
        if name in self.wire_enums:
            return {"enum": re.findall(r'"(.*?)"', self.wire_enums[name])}
        if name not in self.items:
            raise SurfaceError(f"messages.py finds no serde type {name}: update its tables if the type has moved")
        attributes, kind, body = self.items[name]
        container = serde_options(attributes)
        if "from" in container and container["from"] == container.get("into"):
            return self.schema(container["from"])
        if container.keys() & {"tag", "untagged", "transparent", "from", "try_from", "into"}:
            raise SurfaceError(f"messages.py does not support the serde representation of {name}")
        if kind == "struct":
            return self.struct(body, container)
        variants = re.findall(rf"{ATTRIBUTES}(\w+),", body)
        return {"enum": [wire_name(variant, serde_options(attrs), container) for attrs, variant in variants]}

    def struct(self, body: str, container: dict[str, str]) -> Schema:
        properties: dict[str, Schema] = {}
        required = []
        for attributes, field, rust_type in re.findall(rf"{ATTRIBUTES}(?:r#)?(\w+): (.*),", body):
            own = serde_options(attributes)
            if own.keys() & {"skip", "skip_serializing", "skip_deserializing"}:
                continue
            schema = self.schema("String" if own.get("with") in STRING_CODECS else rust_type)
            if "flatten" in own:
                properties |= schema["properties"]
                required += schema["required"]
                continue
            name = wire_name(field, own, container)
            properties[name] = schema
            if "default" not in own | container and not rust_type.startswith("Option<"):
                required.append(name)
        return {"type": "object", "properties": properties, "required": required}


def lines(source: Path) -> Iterator[str]:
    details = ("node/admin/src/loaded_config.rs", "node/admin/src/wire/*.rs", "node/server/src/admin/**/*.rs")
    modules = ("recovery", "config", "consumer", "redundancy", "topology", "wire")
    admin = Types(rust(source, *details, *(f"node/admin/src/{module}.rs" for module in modules)))
    nats = Types(rust(source, "node/protocol/src/*.rs", "node/protocol/src/api/*.rs"))
    for kind, table, types in (("admin", ADMIN, admin), ("nats", NATS, nats)):
        for message, name in table.items():
            yield from schemas.lines(f"{kind} {message}", types.schema(name), is_input=message.endswith("-request"))
