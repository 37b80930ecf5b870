"""Lists the names that a Rust library makes public, except those that it marks as internal.

A name is the path by which a user imports an item, so it does not depend on the file that declares the item.
The list lacks the members that a macro generates, and those of a type that has no public path.
"""

import re
from collections import defaultdict
from collections.abc import Iterator

from qa.rust_items import Item

MARKER = "This item is internal to Quartet."
MARKER_PATTERN = re.compile(r"\bThis \w+ is internal to Quartet\b")


def is_internal(item: Item) -> bool:
    if not re.search(r"(?m)^\s*#\[doc\(hidden\)\]", item.preamble):
        return False
    if item.kind == "mod" and item.name == "internal":
        return True
    docs = " ".join(re.findall(r"//[/!] ?(.*)", item.preamble))
    return bool(MARKER_PATTERN.search(docs))


class Library:
    def __init__(self, root: Item) -> None:
        self.root = root
        self.parents: dict[Item, Item] = {}
        """The module of each item that a module declares."""
        self.index(root)
        self.methods: dict[Item, list[Item]] = defaultdict(list)
        self.generated_types: dict[str, list[Item]] = defaultdict(list)
        """The methods of the types that a macro declares."""
        for block, module in self.parents.items():
            if block.kind == "impl" and not is_internal(block):
                methods = [member for member in block.members if member.is_public]
                owners = self.resolve(module, block.target)
                for owner in owners:
                    self.methods[owner] += methods
                if not owners:
                    self.generated_types[block.target[-1]] += methods

    def index(self, module: Item) -> None:
        for item in module.members:
            self.parents[item] = module
            if item.kind == "mod":
                self.index(item)

    def resolve(self, module: Item, path: list[str], imports: tuple[Item, ...] = ()) -> list[Item]:
        """Returns the declarations that a path names. `imports` has those being followed, which ends a cycle."""
        found = [module]
        for name in path:
            scopes = [scope for scope in found if scope.kind == "mod"]
            found = [item for scope in scopes for item in self.look_up(scope, name, imports)]
        return found

    def look_up(self, module: Item, name: str, imports: tuple[Item, ...]) -> list[Item]:
        keywords = {"crate": self.root, "self": module, "super": self.parents.get(module, module)}
        if name in keywords:
            return [keywords[name]]
        found = []
        for item in module.members:
            if item.name == name and item.kind != "use":
                found.append(item)
            elif item.name == name and item not in imports:
                found += self.resolve(module, item.target, (*imports, item))
        for item in module.members:
            if not found and item.name == "*" and item not in imports:
                found += self.resolve(module, [*item.target, name], (*imports, item))
        return found

    def exports(self, module: Item) -> Iterator[tuple[str, Item]]:
        """Yields each name that a module exports, with its declaration if this crate has one."""
        for item in module.members:
            if not item.is_public or item.kind == "macro" or is_internal(item):
                continue
            targets = self.resolve(module, item.target) if item.kind == "use" else [item]
            if item.name != "*":
                public = [target for target in targets if target.is_public] or [item]
                yield from ((item.name, target) for target in public if not is_internal(target))
            elif targets and targets[0].kind == "mod":
                yield from self.exports(targets[0])
            else:
                yield f"{item.target[-1]}::*", item

    def members(self, owner: Item) -> Iterator[tuple[str, Item]]:
        if owner.kind == "mod":
            yield from self.exports(owner)
            return
        are_all_public = owner.kind in ("enum", "variant", "trait")
        for member in [*owner.members, *self.methods[owner]]:
            if (are_all_public or member.is_public) and not is_internal(member):
                yield member.name, member

    def names_below(self, owner: Item, prefix: str) -> Iterator[tuple[str, Item]]:
        for name, item in self.members(owner):
            yield prefix + name, item
            yield from self.names_below(item, f"{prefix}{name}::")


def public_names(root: Item) -> dict[str, Item]:
    """Maps each public path, without the name of the crate, to its declaration."""
    library = Library(root)
    names = dict(library.names_below(root, ""))
    for item in library.parents:
        if item.kind == "macro" and item.is_public and not is_internal(item):
            names[f"{item.name}!"] = item
    for type_name, methods in library.generated_types.items():
        names |= {f"{type_name}::{method.name}": method for method in methods if not is_internal(method)}
    return names
