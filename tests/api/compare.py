"""Compares the public API with a release's: `python3 compare.py RELEASED CURRENT BASELINE`.

The first two are directories of rustdoc's JSON. It fails if a released path is gone or has another
signature, wherever its item is now defined, or if a new item would widen the promise.

cargo-semver-checks reads one crate at a time, so it reports a moved item as removed. BASELINE gets
a copy of RELEASED for it, in which the moved items are hidden.
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rustdoc import Api, Export, Item, Name

# These hold ids or values, or are compared under paths of their own.
IGNORED = {"impls", "implementations", "items", "variants", "has_body", "const", "expr", "value"}
# A program on stable Rust cannot name these.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


class Signatures:
    """Describes items without what a move changes: ids, spellings of paths, parameters' names."""

    def __init__(self, api: Api, names: dict[Item, str]) -> None:
        self.api = api
        self.names = names

    def of(self, export: Export) -> str:
        item = export.item
        if item is None or item.kind in ("module", "macro"):
            return ""
        inner = item.inner
        if item.kind in ("struct", "variant"):
            # A struct that has no literal may gain fields.
            literal = [item.shape(), len(item.fields())] if item.has_literal() else None
            inner = inner | {"kind": literal}
        elif item.kind == "enum":
            inner = inner | {"count": None if item.is_non_exhaustive else len(inner["variants"])}
        elif export.block:
            inner = inner | {"bounds": export.block.inner["generics"]}
        own_type = export.block.inner["for"] if export.block else None
        return json.dumps(self.portable(item, inner, own_type), sort_keys=True)

    def implementations(self) -> dict[str, str]:
        """The implementations of traits that name only released items, each with a title."""
        found = {}
        for root in self.api.roots.values():
            for item in root.items([int(id) for id in root.crate["index"]]):
                if item.kind != "impl" or not item.inner["trait"] or item.inner["blanket_impl"]:
                    continue
                if item.inner["is_negative"] or item.inner["trait"]["path"] in UNSTABLE_TRAITS:
                    continue
                trait = self.portable(item, item.inner["trait"], item.inner["for"])
                target = self.portable(item, item.inner["for"], None)
                text = json.dumps([trait, target], sort_keys=True)
                if "private " not in text and not item.is_hidden:
                    name = target.get("resolved_path", {}).get("path", target)
                    found[text] = f"impl {trait['path']} for {name}"
        return found

    def portable(self, context: Item, value: Any, own_type: Any) -> Any:
        if isinstance(value, list):
            return [self.portable(context, each, own_type) for each in value]
        if not isinstance(value, dict):
            return value
        if own_type and value == {"generic": "Self"}:
            return self.portable(context, own_type, None)
        if "id" in value:
            arguments = self.portable(context, value["args"], own_type)
            return {"path": self.path(context, value["id"]), "args": arguments}
        if "is_c_variadic" in value:
            value = value | {"inputs": [[name == "self", type] for name, type in value["inputs"]]}
        if str(value.get("name")).startswith("impl "):
            # The parameter for an `impl Trait` argument has the source text as its name.
            return "impl"
        kept = value.keys() - IGNORED
        return {key: self.portable(context, value[key], own_type) for key in kept}

    def path(self, context: Item, id: int) -> str:
        if item := self.api.resolve(context, id):
            return self.names.get(item, f"private {item.name}")
        path = context.crate["paths"].get(str(id), {"path": ["?"]})["path"]
        is_ours = path[0] in (*self.api.roots, "?")
        return f"private {path[-1]}" if is_ours else "::".join(path)


class Comparison:
    def __init__(self, released: Api, current: Api) -> None:
        self.released = released
        self.current = current
        # Both sides call a released item by the same one of its paths.
        self.old_names: dict[Item, str] = {}
        self.new_names: dict[Item, str] = {}
        self.moved: set[Item] = set()
        for name, old in released.documented().items():
            new = current.exports.get(name)
            if old.item and new and new.item:
                self.old_names[old.item] = self.new_names.setdefault(new.item, name.path)
                if old.item.crate_name != new.item.crate_name:
                    self.moved.add(old.item)

    def breaks(self) -> Iterator[str]:
        before = Signatures(self.released, self.old_names)
        after = Signatures(self.current, self.new_names)
        for name, old in self.released.documented().items():
            new = self.current.exports.get(name)
            if new is None:
                yield f"removed: {name.kind} {name.path}"
            elif before.of(old) != after.of(new):
                yield f"changed: {name.kind} {name.path}\n  {before.of(old)}\n  {after.of(new)}"
            elif added := required(new) - required(old):
                yield f"changed: {name.kind} {name.path} now requires {sorted(added)}"
        implemented = after.implementations()
        for signature, title in before.implementations().items():
            if signature not in implemented:
                yield f"removed: {title}"

    def additions(self) -> Iterator[str]:
        for name, root in self.current.roots.items():
            if name in self.released.roots:
                yield from self.additions_in(Name(name, "module"))
            elif not re.search(r"(?i)\binternal\b", root.json["docs"] or ""):
                yield f"new: the documentation of the crate {name} must say that it is internal"

    def additions_in(self, parent: Name) -> Iterator[str]:
        for name, export in self.current.members[parent].items():
            old = self.released.exports.get(name)
            if export.is_hidden:
                continue
            if (old and not old.is_hidden) or export.item in self.new_names:
                yield from self.additions_in(name)
            elif not any(each and each.is_non_exhaustive for each in (export.item, export.owner)):
                yield f"new: {name.kind} {name.path} must be #[doc(hidden)] or #[non_exhaustive]"

    def write_baseline(self, directory: Path) -> None:
        for item in self.moved:
            item.json["attrs"].append({"other": "#[doc(hidden)]"})
        directory.mkdir(parents=True, exist_ok=True)
        for name, root in self.released.roots.items():
            (directory / f"{name}.json").write_text(json.dumps(root.crate))


def required(export: Export) -> set[str]:
    """What an implementation of a trait must define. A member may gain a default."""
    item = export.item
    if item is None or item.kind != "trait":
        return set()
    return {each.name for each in item.items(item.inner["items"]) if not each.inner.get("has_body")}


def main() -> None:
    released, current, baseline = map(Path, sys.argv[1:])
    comparison = Comparison(Api(released), Api(current))
    problems = [*comparison.breaks(), *comparison.additions()]
    paths = len(comparison.released.documented())
    comparison.write_baseline(baseline)
    print(*problems, sep="\n")
    print(f"{paths} released paths, {len(comparison.moved)} moved items, {len(problems)} problems")
    sys.exit(1 if problems else 0)


main()
