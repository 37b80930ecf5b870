"""Parses the declarations of a Rust library without compiling it. Test code is left out.

The parser reads the items that a macro invocation contains, but it expands no macro.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from qa.module_imports import use_paths

NOT_CODE = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\b[bc]?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""",
    re.DOTALL,
)
BRACKET = re.compile(r"[][(){}]")
DELIMITER = re.compile(r"->|[\[({;,<>]")
ATTRIBUTE_START = re.compile(r"\s*#!?\[")
VISIBILITY = re.compile(r"\s*(?:(pub\s*\((?:crate|super|self|in [^)]*)\))|(pub\b))?\s*")
NAMED_ITEM = re.compile(
    r"(?:(?:const|async|unsafe|extern)\s+)*(fn|struct|enum|union|trait|type|const|static|mod|macro_rules!)\s+(\w+)"
)
GENERIC_ARGUMENTS = re.compile(r"<[^<>]*>")


@dataclass(eq=False)
class Item:
    kind: str
    """The keyword of the declaration, or `field`, `variant` or `macro`."""
    name: str
    """The name that the item binds. It is `*` for a glob import, and empty for an `impl` block."""
    is_public: bool
    preamble: str
    """The doc comment and the attributes. For a module, this includes the `//!` comment of its file."""
    file: Path
    line: int
    target: list[str] = field(default_factory=list)
    """The path that a `use` imports, or the type of an `impl` block."""
    members: list[Item] = field(default_factory=list)


@dataclass
class Declaration:
    """The offsets of an item, field or variant, whose kind is not known yet."""

    preamble: str
    is_public: bool
    start: int
    """The offset after the attributes and the visibility."""
    end: int


class SourceFile:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.text = path.read_text()
        # Spaces replace the comments and literals, so that an offset applies to both strings.
        self.code = NOT_CODE.sub(lambda match: " " * len(match[0]), self.text)
        self.closing: dict[int, int] = {}
        unclosed = []
        for bracket in BRACKET.finditer(self.code):
            if bracket[0] in "([{":
                unclosed.append(bracket.start())
            else:
                self.closing[unclosed.pop()] = bracket.start()

    def declaration_end(self, offset: int, limit: int, kind: str) -> int:
        """An item ends with a semicolon or a block. A field or a variant ends with a comma."""
        open_generics = 0
        while delimiter := DELIMITER.search(self.code, offset, limit):
            offset = self.closing.get(delimiter.start(), delimiter.end() - 1) + 1
            if kind == "field":
                open_generics += (delimiter[0] == "<") - (delimiter[0] == ">")
            if delimiter[0] in (";{" if kind == "item" else ",") and open_generics == 0:
                return offset
        return limit

    def declarations(self, offset: int, limit: int, kind: str) -> Iterator[Declaration]:
        while offset < limit:
            first = offset
            while attribute := ATTRIBUTE_START.match(self.code, offset, limit):
                offset = self.closing[attribute.end() - 1] + 1
            visibility = VISIBILITY.match(self.code, offset, limit)
            assert visibility, "the pattern matches the empty string"
            start = visibility.end()
            offset = self.declaration_end(start, limit, kind)
            if start < limit and "#[cfg(test)]" not in self.code[first:start]:
                preamble = re.sub(r"(?m)^\s*//(?!/).*", "", self.text[first:start])
                yield Declaration(preamble, bool(visibility[2]), start, offset)

    def item(self, kind: str, name: str, declaration: Declaration) -> Item:
        line = self.text.count("\n", 0, declaration.start) + 1
        return Item(kind, name, declaration.is_public, declaration.preamble, self.path, line)

    def body(self, declaration: Declaration) -> tuple[int, int]:
        """Returns the range within the declaration's braces, or within the parentheses of a tuple."""
        header = self.code[declaration.start : declaration.end]
        opening = header.find("{") if "{" in header else header.find("(")
        if opening < 0:
            return declaration.end, declaration.end
        return declaration.start + opening + 1, self.closing[declaration.start + opening]

    def fields(self, owner: Declaration) -> Iterator[Item]:
        for position, declaration in enumerate(self.declarations(*self.body(owner), "field")):
            name = re.match(r"(?:r#)?(\w+)\s*:(?!:)", self.code[declaration.start : declaration.end])
            yield self.item("field", name[1] if name else str(position), declaration)

    def variants(self, owner: Declaration) -> Iterator[Item]:
        for declaration in self.declarations(*self.body(owner), "variant"):
            if name := re.match(r"(\w+)\s*(\{)?", self.code[declaration.start : declaration.end]):
                variant = self.item("variant", name[1], declaration)
                if name[2]:
                    variant.members = list(self.fields(declaration))
                yield variant

    def items(self, start: int, limit: int, directory: Path) -> Iterator[Item]:
        """`directory` has the files of the modules that are declared in the range."""
        for declaration in self.declarations(start, limit, "item"):
            code = self.code[declaration.start : declaration.end]
            if named := NAMED_ITEM.match(code):
                yield self.named_item(named[1], named[2], declaration, directory)
            elif code.startswith("use "):
                for path, name in use_paths(code.removeprefix("use ")):
                    target = path[:-1] if path[-1] in ("self", "*") else path
                    item = self.item("use", target[-1] if name == "self" else name, declaration)
                    item.target = target
                    yield item
            elif re.match(r"impl\b", code):
                item = self.item("impl", "", declaration)
                item.target = implemented_type(code[: code.find("{")])
                item.members = list(self.items(*self.body(declaration), directory))
                yield item
            elif re.match(r"[\w:]+!\s*\{", code):
                yield from self.items(*self.body(declaration), directory)

    def named_item(self, kind: str, name: str, declaration: Declaration, directory: Path) -> Item:
        item = self.item(kind, name, declaration)
        if kind in ("struct", "union"):
            item.members = list(self.fields(declaration))
        elif kind == "enum":
            item.members = list(self.variants(declaration))
        elif kind == "trait":
            item.members = list(self.items(*self.body(declaration), directory))
        elif kind == "macro_rules!":
            item.kind = "macro"
            item.is_public = "#[macro_export]" in item.preamble
        elif kind == "mod" and self.code[declaration.end - 1] == "}":
            item.members = list(self.items(*self.body(declaration), directory / name))
        elif kind == "mod":
            file = directory / f"{name}.rs"
            module = read_module(file if file.exists() else directory / name / "mod.rs", directory / name)
            item.preamble += module.preamble
            item.members = module.members
        return item


def implemented_type(header: str) -> list[str]:
    """Returns the path of the type in the header of an `impl` block."""
    header = header.replace("->", "")
    while GENERIC_ARGUMENTS.search(header):
        header = GENERIC_ARGUMENTS.sub(" ", header)
    path: str = re.split(r"\bwhere\b", header)[0].split()[-1]
    return path.split("::")


def read_module(file: Path, directory: Path) -> Item:
    source = SourceFile(file)
    docs = "\n".join(re.findall(r"(?m)^//!.*", source.text))
    members = list(source.items(0, len(source.code), directory))
    return Item("mod", directory.name, True, docs, file, 1, members=members)


def read_library(crate: Path) -> Item:
    """Returns the root module of the crate in a directory."""
    return read_module(crate / "src/lib.rs", crate / "src")
