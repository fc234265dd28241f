"""Renders docs/reference/python.md from the docstrings, which griffe reads."""

import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

import griffe

WIDTH = 100
INTRODUCTION = """# Python API

This page is generated from the docstrings of the package. [Use Python](../how-to/python.md) is the guide.

A method marked *also async* blocks, and the object's attribute `aio` has it with the same arguments: \
`await bus.aio.publish(…)`, `async for page in bus.aio.read(…)`. A `Duration` is a number of seconds or a \
`timedelta`. The other [type aliases](#type-aliases) are at the end."""


class Entry(NamedTuple):
    name: str
    definition: griffe.Object
    is_member: bool = False
    has_both_forms: bool = False


@cache
def package() -> griffe.Module:
    return griffe.load("quipu", search_paths=[Path(__file__).parents[1] / "src"], docstring_parser="google")


def entries() -> list[Entry]:
    """Every public name, with each class followed by its methods and properties."""
    found = []
    for module in (package(), package()["testing"]):
        for name in sorted(module.exports, key=lambda it: (it != "Bus", it.lower())):
            definition = resolved(module[name])
            found.append(Entry(f"{module.path}.{name}", definition))
            if definition.is_class:
                found += members(definition)

    shown_as_blocking = {it.definition.path for it in found if it.has_both_forms}
    return [it for it in found if it.has_both_forms or it.definition.path not in shown_as_blocking]


def resolved(item):
    return item.final_target if item.is_alias else item


def members(cls):
    """A blocking method is described by its async form, which has the signature and the docstring."""
    twin = cls.module.members.get(f"Async{cls.name}")
    coroutines = {name: it for name, it in resolved(twin).members.items() if "async" in it.labels} if twin else {}

    for name, member in cls.all_members.items():
        member = resolved(member)
        if name.startswith("_"):
            continue
        if name in coroutines and not member.docstring:
            yield Entry(f"{cls.name}.{name}", coroutines[name], is_member=True, has_both_forms=True)
        elif member.is_function or "property" in member.labels:
            yield Entry(f"{cls.name}.{name}", member, is_member=True)


def page() -> str:
    found = entries()
    index = " · ".join(f"[`{it.name}`](#{it.name.lower().replace('.', '')})" for it in found if not it.is_member)
    paragraphs = [INTRODUCTION, index]
    for entry in found:
        paragraphs.append(f"{'###' if entry.is_member else '##'} {entry.name}")
        paragraphs.append(f"```python\n{declaration(entry)}\n```")
        if entry.has_both_forms:
            paragraphs.append("*Also async.*")
        if docstring := entry.definition.docstring:
            sections = docstring.parse(warnings=False, returns_multiple_items=False, returns_named_value=False)
            paragraphs += map(section_text, sections)
    paragraphs += ["## Type aliases", f"```python\n{aliases(found)}\n```"]
    return "\n\n".join(paragraphs) + "\n"


def aliases(found: list[Entry]) -> str:
    """The definitions of the private aliases that the signatures mention."""
    mentioned = {name for it in found for name in re.findall(r"\b[A-Z][a-z]\w+", declaration(it))}
    mentioned -= {it.definition.name for it in found}
    items = [it for it in definitions(package()) if it.name in mentioned]
    return "\n".join(sorted(f"type {it.name} = {it.value}" for it in items if it.is_type_alias))


def definitions(module: griffe.Module) -> list[griffe.Object]:
    """What a module and its submodules define."""
    own = [it for it in module.members.values() if not it.is_alias]
    return own + [nested for it in own if it.is_module for nested in definitions(it)]


def declaration(entry: Entry) -> str:
    item = entry.definition
    if item.is_attribute:
        return f"{item.name}: {item.annotation}" if item.annotation else f"{item.name} = {item.value}"
    if item.is_class:
        return class_declaration(item)
    if entry.has_both_forms:
        return signature("def", item).replace("AsyncGenerator", "Generator")
    keyword = "async def" if "async" in item.labels else "def"
    return "\n".join(signature(keyword, it) for it in item.overloads or [item])


def class_declaration(cls) -> str:
    """Shows the fields of a dataclass or an enum, or a constructor that applications call."""
    head = f"class {cls.name}{type_parameters(cls)}({', '.join(map(str, cls.bases))})".removesuffix("()")
    fields = [it for it in cls.members.values() if it.is_attribute and "property" not in it.labels]
    fields = [it for it in fields if not it.name.startswith("_")]

    if "dataclass" in cls.labels:
        lines = [f"{it.name}: {it.annotation}" for it in fields]
    elif "Enum" in head:
        lines = [it.name for it in fields]
    elif "__init__" in cls.members and ("(Exception)" in head or "Args:" in cls.docstring.value):
        lines = signature("def", cls["__init__"]).splitlines()
    else:
        lines = []
    return "\n    ".join([f"{head}:", *lines]) if lines else head


def signature(keyword: str, function) -> str:
    stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}
    parts = []
    for it in function.parameters:
        if it.kind is griffe.ParameterKind.keyword_only and not any(part.startswith("*") for part in parts):
            parts.append("*")
        if it.kind in stars:
            parts.append(f"{stars[it.kind]}{it.name}: {it.annotation}")
        elif it.default is not None:
            parts.append(f"{it.name}: {it.annotation} = {default(function, it)}")
        elif it.name not in ("self", "cls"):
            parts.append(f"{it.name}: {it.annotation}")

    start, end = f"{keyword} {function.name}{type_parameters(function)}(", f") -> {function.returns}"
    line = start + ", ".join(parts) + end
    return line if len(line) <= WIDTH else "\n".join([start, *(f"    {it}," for it in parts), end])


def type_parameters(item) -> str:
    parts = []
    for it in item.type_parameters:
        stars = "**" if it.kind is griffe.TypeParameterKind.param_spec else ""
        bound = f": {it.bound}" if it.bound else ""
        value = f" = {it.default}" if it.default else ""
        parts.append(f"{stars}{it.name}{bound}{value}")
    return f"[{', '.join(parts)}]" if parts else ""


def default(function, parameter):
    """The value of a constant, because a reader cannot look up its name."""
    name = str(parameter.default)
    return function.module[name].value if name.isupper() and name in function.module.members else name


def section_text(section) -> str:
    kind = section.kind.value
    if kind == "text":
        return section.value
    if kind in ("returns", "yields"):
        return f"**{kind.title()}:** {one_line(' '.join(it.description for it in section.value))}"

    heading = {"parameters": "Argument", "attributes": "Attribute", "raises": "Raises"}[kind]
    rows = [f"| {heading} | Meaning |", "|---|---|"]
    for it in section.value:
        meaning = one_line(it.description).replace("|", r"\|")
        rows.append(f"| `{it.annotation if kind == 'raises' else it.name}` | {meaning} |")
    return "\n".join(rows)


def one_line(text: str) -> str:
    return " ".join(text.split())
