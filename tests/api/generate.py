"""Prints `released.rs` for a release: `python3 generate.py RELEASE RUSTDOC-JSON-DIRECTORY`."""

import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

from rustdoc import Api, Export, Item, Name

HEADER = """\
//! Every public path of the release {release}. `generate.py` writes this file: do not edit it.
//!
//! It stops compiling if a path, a field, a variant, a method or an associated constant is removed,
//! or if an exhaustive struct or enum grows. Generic methods and the members of generic types and
//! of traits cannot be named without arguments, so only `scripts/soak semver` checks them.

#![allow(
    warnings,
    unused,
    path_statements,
    elided_lifetimes_in_paths,
    clippy::all,
    reason = "compiling is the test"
)]

#[rustfmt::skip]
mod paths {{"""


def is_generic(item: Item) -> bool:
    generics = item.inner.get("generics", {"params": []})
    return any("lifetime" not in each["kind"] for each in generics["params"])


def pattern(path: str, item: Item) -> str:
    """Matches a struct or a variant, with `..` only where a program would need it."""
    if item.has_literal() and item.shape() == "unit":
        return path
    if item.has_literal() and item.shape() == "tuple":
        return f"{path}({', '.join('_' for _ in item.fields())})"
    names = [each.name for each in item.public_fields() if not each.is_hidden]
    # rustdoc names the field `r#type` without its prefix.
    fields = ["r#type:_" if name == "type" else f"{name}:_" for name in names]
    return f"{path} {{ {', '.join(fields if item.has_literal() else [*fields, '..'])} }}"


def uses_of_members(item: Item, members: dict[Name, Export]) -> Iterator[str]:
    """Statements that name the members of the type `T`."""
    if item.kind == "enum":
        variants = item.items(item.inner["variants"])
        arms = [pattern(f"T::{each.name}", each) for each in variants if not each.is_hidden]
        if item.is_non_exhaustive or len(arms) < len(variants):
            arms.append("_")
        if arms:
            yield f"|({' | '.join(arms)}): &T| ();"
    elif item.has_literal() or item.public_fields():
        yield f"|{pattern('T', item)}: &T| ();"
    for member in members.values():
        if member.item and member.block and not member.is_hidden and not is_generic(member.item):
            yield f"T::{member.item.name};"


def blocks(api: Api) -> Iterator[str]:
    """The imports of each module, and the members of each type under its shortest path."""
    types: dict[Item, Name] = {}
    for name, export in sorted(api.documented().items()):
        if name.kind == "module":
            children = (child for child, it in api.members[name].items() if not it.is_hidden)
            imports = sorted({child.path.rpartition("::")[2] for child in children})
            yield f"use {name.path}::{{{', '.join(imports)}}};"
        elif name.kind in ("struct", "enum") and export.item and not is_generic(export.item):
            known = types.get(export.item, name)
            types[export.item] = min(known, name, key=lambda each: len(each.path))
    for item, name in sorted(types.items(), key=lambda entry: entry[1]):
        if statements := " ".join(uses_of_members(item, api.members[name])):
            yield f"use {name.path} as T; {statements}"


def main() -> None:
    release, directory = sys.argv[1:]
    print(HEADER.format(release=release))
    for block in blocks(Api(Path(directory))):
        # Each block has its own scope, because names repeat.
        line = f"const _: fn() = || {{ {block} }};"
        print(textwrap.fill(line, 160, subsequent_indent="    ", break_long_words=False))
    print("}")


main()
