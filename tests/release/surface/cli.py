"""Subcommands, flags, environment variables and configuration keys, as the binaries report them."""

import re
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from common import SurfaceError, execute, output, rust

PROGRAMS = ("headwater", "headwater-operator", "kubectl-headwater")


@dataclass
class Option:
    syntax: str
    flags: list[str]  # Empty for a positional argument.
    help: str
    env: str
    default: str
    values: list[str]
    aliases: list[str]
    heading: str


@dataclass
class Command:
    name: str
    aliases: list[str]
    about: str
    usage: str
    options: list[Option]
    notes: list[str]


def option(heading: str, syntax: str, text: str) -> Option:
    tag = r" ?\[(env|default|possible values|alias|aliases): ([^\]]*)\]"
    text = re.sub(r"\((default: [^)]*)\)", r"[\1]", text)
    tags = dict(re.findall(tag, text))
    return Option(
        syntax=syntax,
        flags=re.findall(r"(?<!\S)--?[\w-]+", syntax),
        help=re.sub(tag, "", text),
        env=tags.get("env", "").rstrip("="),
        default=tags.get("default", ""),
        values=re.findall(r"[^, ]+", tags.get("possible values", "")),
        aliases=re.findall(r"[^, ]+", tags.get("alias", tags.get("aliases", ""))),
        heading=heading.removesuffix(":"),
    )


def commands(*words: str, aliases: Sequence[str] = ()) -> Iterator[Command]:
    """Yields a command and all of its subcommands."""
    about, usage, *sections = output(*words, "-h").strip().split("\n\n")
    command = Command(" ".join(words), list(aliases), about, usage.removeprefix("Usage: "), [], [])
    subcommands = []
    for section in sections:
        # Clap indents an entry by up to six spaces, and its wrapped or next-line text by more.
        heading, *entries = re.split(r"\n {2,6}(?=\S)", section)
        if not entries:
            command.notes.append(section)
        for entry in entries:
            syntax, *text = re.split(r"\s{2,}", entry)
            item = option(heading, syntax, " ".join(text))
            if heading != "Commands:":
                command.options.append(item)
            elif syntax != "help":
                subcommands.append(item)
    yield command
    for item in subcommands:
        yield from commands(*words, item.syntax, aliases=item.aliases)


def config_keys() -> list[str]:
    """The node lists its configuration keys when it rejects an unknown one."""
    with tempfile.NamedTemporaryFile(suffix=".toml", buffering=0) as file:
        file.write(b"no-such-key = 1\n")
        error = execute("headwater", "node", "--config", file.name).stderr
    listed = re.search(r"no-such-key.*? ((?:[\w-]+, )+[\w-]+)$", error, re.M)
    if not listed:
        raise SurfaceError(f"headwater node did not list its configuration keys: {error}")
    return listed[1].split(", ")


def nats_server_flags(source: Path) -> Iterator[str]:
    """From the parser's table, because the help omits most synonyms."""
    rows = re.findall(r'\("([\w ]+)", Takes::(\w+),', rust(source, "node/nats-config/src/flags.rs"))
    flags = {name: "" if takes == "Nothing" else " VALUE" for names, takes in rows for name in names.split()}
    if unknown := set(re.findall(r"(?m)(?:^ +|, )--?(\w+)", output("headwater", "-help"))) - flags.keys():
        raise SurfaceError(f"cli.py does not find these flags of `headwater -help` in the source: {sorted(unknown)}")
    yield from (f"flag headwater nats-server -{name}{value}" for name, value in flags.items())


def lines(command: Command) -> Iterator[str]:
    required = re.findall(r" (--[\w-]+)", command.usage)
    for position, item in enumerate(command.options, 1):
        if not item.flags:
            yield f"flag {command.name} argument-{position}"
            if item.syntax.startswith("<"):
                required.append(f"argument-{position}")
        for flag in item.flags + item.aliases:
            yield f"flag {command.name} {flag}{' VALUE' if '<' in item.syntax else ''}"
            yield from (f"flag {command.name} {flag} = {value}" for value in item.values)
        if item.env:
            yield f"env {command.name} {item.env}"
    yield from (f"command {command.name} alias {alias}" for alias in command.aliases)
    yield f"command {command.name} requires ({' '.join(sorted(required))})"
