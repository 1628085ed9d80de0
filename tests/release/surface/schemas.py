"""Flattens JSON values and JSON schemas, including those of the CRDs and charts, into surface lines."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Schema = dict[str, Any]
JSON_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "integer", float: "number"}


def shape(value: Any, path: str = "$") -> Iterator[str]:
    """Yields the path and type of everything in a JSON value except nulls."""
    if value is not None:
        yield f"{path} {JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from shape(item, f"{path}.{'*' if path.endswith('.metadata') else key}")
    elif isinstance(value, list):
        for item in value:
            yield from shape(item, f"{path}[]")


def walk(schema: Schema, path: str = "$", root: Schema | None = None) -> Iterator[tuple[str, Schema]]:
    root = root or schema
    if "$ref" in schema:
        schema = root["definitions"][schema["$ref"].removeprefix("#/definitions/")]
    yield path, schema
    for name, field in schema.get("properties", {}).items():
        yield from walk(field, f"{path}.{name}", root)
    for key, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(key), dict):
            yield from walk(schema[key], path + suffix, root)


def values(schema: Schema) -> list[Any]:
    return [value for value in schema.get("enum", []) if value is not None]


def types(schema: Schema) -> list[str]:
    if schema.get("x-kubernetes-int-or-string"):
        return ["integer", "string"]
    declared = schema.get("type") or sorted({JSON_TYPES[type(value)] for value in values(schema)}) or "any"
    return [declared] if isinstance(declared, str) else declared


def lines(prefix: str, schema: Schema, *, is_input: bool = True) -> Iterator[str]:
    for path, field in walk(schema):
        yield from (f"{prefix} {path} {name}" for name in types(field))
        yield from (f"{prefix} {path} = {json.dumps(value)}" for value in values(field))
        if is_input and "object" in types(field):
            yield f"{prefix} {path} requires ({' '.join(sorted(field.get('required', [])))})"


def crd_lines(crd: Schema) -> Iterator[str]:
    names = crd["names"]
    for version in (version for version in crd["versions"] if version["served"]):
        prefix = f"crd {names['kind']}/{version['name']}"
        yield f"{prefix} resource {names['plural']}.{crd['group']} {crd['scope']}"
        yield from (f"{prefix} alias {name}" for name in names.get("shortNames", []) + names.get("categories", []))
        yield from (f"{prefix} subresource {name}" for name in version.get("subresources", {}))
        yield from lines(prefix, version["schema"]["openAPIV3Schema"])


def chart_lines(source: Path) -> Iterator[str]:
    for path in source.glob("charts/**/values.schema.json"):
        yield from lines(f"chart {path.parent.name}", json.loads(path.read_text()))
