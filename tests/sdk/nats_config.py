"""Translates the users and accounts in a test's nats-server configuration into a Headwater auth file."""

import json
import re
from collections.abc import Iterator
from typing import Any

UNITS = {"": 1, "KB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30}
LIMITS = {
    "max_mem": "max_memory",
    "max_file": "max_storage",
    "max_streams": "max_streams",
    "max_consumers": "max_consumers",
}


class Unsupported(Exception):
    """The argument names the settings that have no equivalent."""


def parse(text: str) -> dict[str, Any]:
    """Reads as much of nats-server's syntax as the tests use."""
    tokens = re.findall(r'"[^"]*"|#.*|[{}\[\]]|[^\s{}\[\]:=,]+', text)
    return _table(iter([*(token for token in tokens if not token.startswith("#")), "}"]))


def _table(tokens: Iterator[str]) -> dict[str, Any]:
    return {key.strip('"'): _value(next(tokens, ""), tokens) for key in iter(lambda: next(tokens, "}"), "}")}


def _value(token: str, tokens: Iterator[str]) -> Any:
    if token == "{":
        return _table(tokens)
    if token == "[":
        return [_value(item, tokens) for item in iter(lambda: next(tokens, "]"), "]")]
    return token.strip('"')


def auth_file(config: dict[str, Any]) -> str:
    """Empty if the configuration asks for nothing."""
    _allow(config, "authorization", "accounts", "no_auth_user", "system_account")
    # No selected test waits for the timeout of a login, so it is dropped.
    authorization = _allow(config.get("authorization", {}), "user", "password", "token", "users", "timeout")
    file: dict[str, Any] = {
        key: value for key, value in (authorization | config).items() if key in ("token", "no_auth_user")
    }
    single = [{key: authorization[key] for key in ("user", "password")}] if "user" in authorization else []
    users = [_user(user, "$G") for user in authorization.get("users", single)]
    for name, account in config.get("accounts", {}).items():
        _allow(account, "users", "jetstream", "limits")
        own = "$SYS" if name == config.get("system_account") else name
        users += [_user(user, own) for user in account.get("users", [])]
        file.setdefault("accounts", {})[own] = _limits(account.get("jetstream", "disabled"))
        if limits := _allow(account.get("limits", {}), "max_conn"):
            file["accounts"][own]["max_connections"] = int(limits["max_conn"])
    return "".join(f"{key} = {_toml(value)}\n" for key, value in (file | {"users": users}).items() if value)


def _allow(table: dict[str, Any], *keys: str) -> dict[str, Any]:
    if others := table.keys() - set(keys):
        raise Unsupported(" ".join(sorted(others)))
    return table


def _user(user: dict[str, Any], account: str) -> dict[str, Any]:
    _allow(user, "user", "password", "nkey", "permissions")
    for lists in _allow(user.get("permissions", {}), "publish", "subscribe").values():
        lists.update({key: [subjects] for key, subjects in lists.items() if isinstance(subjects, str)})
    given = {key: value for key, value in user.items() if value}
    return given | {"account": account, "no_password": not given.keys() & {"password", "nkey"}}


def _limits(jetstream: str | dict[str, Any]) -> dict[str, Any]:
    if isinstance(jetstream, str):
        return {"jetstream": jetstream in ("enabled", "true")}
    sizes = {key: re.split(r"(?<=\d)(?!\d)", text) for key, text in _allow(jetstream, *LIMITS).items()}
    return {LIMITS[key]: int(number) * UNITS[unit] for key, (number, unit) in sizes.items()}


def _toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(key)} = {_toml(item)}" for key, item in value.items()) + "}"
    return "[" + ", ".join(map(_toml, value)) + "]" if isinstance(value, list) else json.dumps(value)
