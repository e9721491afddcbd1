"""Reads a workspace's public paths from rustdoc's JSON, and follows re-exports across crates.

`describe_api` in `scripts/soak` writes that JSON, with private and hidden items.
"""

import gc
import json
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

Json = dict[str, Any]
UNPUBLISHED = {"basic_tests", "basic_simulation"}


class Name(NamedTuple):
    """A path. The kind distinguishes a field from a method, and a module from a function."""

    path: str
    kind: str

    def child(self, name: str, kind: str) -> "Name":
        return Name(f"{self.path}::{name}", kind)

    @property
    def crate(self) -> str:
        return self.path.partition("::")[0]


@dataclass(frozen=True)
class Item:
    """An item, with the JSON of the crate that defines it."""

    crate: Json = field(compare=False, repr=False)
    crate_name: str
    id: int

    @property
    def json(self) -> Json:
        return self.crate["index"][str(self.id)]

    @property
    def name(self) -> str:
        return self.json["name"]

    @property
    def kind(self) -> str:
        return next(iter(self.json["inner"]))

    @property
    def inner(self) -> Any:
        return self.json["inner"][self.kind]

    @property
    def is_public(self) -> bool:
        return self.json["visibility"] == "public"

    @property
    def is_hidden(self) -> bool:
        return {"other": "#[doc(hidden)]"} in self.json["attrs"]

    @property
    def is_non_exhaustive(self) -> bool:
        return "non_exhaustive" in self.json["attrs"]

    def items(self, ids: list[int]) -> list["Item"]:
        return [Item(self.crate, self.crate_name, id) for id in ids]

    def shape(self) -> str:
        """Whether a struct or a variant is `unit`, `tuple` or `named`."""
        kind = self.inner["kind"]
        if isinstance(kind, str):
            return "unit"
        return "tuple" if "tuple" in kind else "named"

    def fields(self) -> list["Item"]:
        """The fields of a struct or a variant, private ones included."""
        if self.shape() == "unit":
            return []
        (fields,) = self.inner["kind"].values()
        return self.items(fields if self.shape() == "tuple" else fields["fields"])

    def public_fields(self) -> list["Item"]:
        return [each for each in self.fields() if each.is_public or self.kind == "variant"]

    def has_literal(self) -> bool:
        """Whether another crate can write a literal of this struct or variant."""
        visible = [each for each in self.public_fields() if not each.is_hidden]
        return visible == self.fields() and not self.is_non_exhaustive


class Export(NamedTuple):
    """What a path leads to."""

    # None for an item of a dependency.
    item: Item | None
    # Whether the item, or anything on the path to it, is `#[doc(hidden)]`.
    is_hidden: bool
    # The type or trait of which this is a field, a variant or an associated item.
    owner: Item | None = None
    # The `impl` block of an inherent method or constant.
    block: Item | None = None


class Api:
    """The crates whose JSON is in one directory."""

    def __init__(self, directory: Path) -> None:
        # Collecting among millions of live objects would take most of the time.
        gc.disable()
        self.roots: dict[str, Item] = {}
        for file in sorted(directory.glob("basic_*.json")):
            if file.stem not in UNPUBLISHED:
                crate = json.loads(file.read_text())
                self.roots[file.stem] = Item(crate, file.stem, crate["root"])
        if not self.roots:
            raise SystemExit(f"{directory} has no JSON from rustdoc")
        self.definitions: dict[Name, Item] = {}
        self.exports: dict[Name, Export] = {}
        self.members: dict[Name, dict[Name, Export]] = defaultdict(dict)
        for name, root in self.roots.items():
            self._define(Name(name, "module"), root)
        for name, root in self.roots.items():
            self._export(Name(name, "module"), Export(root, root.is_hidden), [])

    def resolve(self, context: Item, id: int) -> Item | None:
        """The item that an id means in the crate of `context`, unless a dependency defines it."""
        if context.crate["index"].get(str(id), {}).get("crate_id") == 0:
            return context.items([id])[0]
        summary = context.crate["paths"][str(id)]
        return self.definitions.get(Name("::".join(summary["path"]), summary["kind"]))

    def documented(self) -> dict[Name, Export]:
        """The paths that the compatibility promise covers."""
        return {name: export for name, export in self.exports.items() if not export.is_hidden}

    def _define(self, name: Name, item: Item) -> None:
        self.definitions[name] = item
        if item.kind in ("module", "enum"):
            for child in item.items(item.inner["items" if item.kind == "module" else "variants"]):
                if child.name:
                    self._define(name.child(child.name, child.kind), child)

    def _export(self, name: Name, export: Export, ancestors: list[Item]) -> None:
        self.exports[name] = export
        item = export.item
        if item is None or item in ancestors:
            return
        for step, child in self._children(item).items():
            child = child._replace(is_hidden=child.is_hidden or export.is_hidden)
            path = name.child(step.path, step.kind)
            self.members[name][path] = child
            self._export(path, child, [*ancestors, item])

    def _children(self, item: Item) -> dict[Name, Export]:
        if item.kind == "module":
            return self._scope(item)
        return {Name(member.name, member.kind): export for member, export in _members(item)}

    def _scope(self, module: Item) -> dict[Name, Export]:
        named: dict[Name, Export] = {}
        globbed: dict[Name, Export] = {}
        for item in module.items(module.inner["items"]):
            if not item.is_public or item.kind == "impl":
                continue
            if item.kind != "use":
                named[Name(item.name, item.kind)] = Export(item, item.is_hidden)
                continue
            target = self.resolve(item, item.inner["id"])
            if target is None:
                summary = item.crate["paths"][str(item.inner["id"])]
                assert summary["path"][0] not in self.roots, f"cannot resolve {summary}"
                assert not item.inner["is_glob"], f"cannot list {summary}"
                named[Name(item.inner["name"], summary["kind"])] = Export(None, item.is_hidden)
            elif item.inner["is_glob"]:
                for name, child in self._children(target).items():
                    if child.block is None:
                        globbed[name] = Export(child.item, child.is_hidden or item.is_hidden)
            else:
                is_hidden = item.is_hidden or target.is_hidden
                named[Name(item.inner["name"], target.kind)] = Export(target, is_hidden)
        return globbed | named


def _members(owner: Item) -> Iterator[tuple[Item, Export]]:
    members = []
    if owner.kind in ("struct", "variant"):
        members = owner.public_fields()
    elif owner.kind == "enum":
        members = owner.items(owner.inner["variants"])
    elif owner.kind == "trait":
        members = owner.items(owner.inner["items"])
    for member in members:
        yield member, Export(member, member.is_hidden, owner)
    if owner.kind not in ("struct", "enum"):
        return
    for block in owner.items(owner.inner["impls"]):
        if block.inner["trait"] is None:
            for member in block.items(block.inner["items"]):
                if member.is_public:
                    yield member, Export(member, member.is_hidden or block.is_hidden, owner, block)
