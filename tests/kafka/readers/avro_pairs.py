"""Reads the values of Avro schemas with fastavro, and with the Java command in the arguments.

Within a pair, each name of a field or a symbol belongs to one type, so that values can be compared
without resolving the schemas in the way that is under test.
"""

import copy
import functools
import io
import itertools
import json
import random
import subprocess
import sys
import uuid
from collections import Counter

import fastavro

import verdicts

VALUES_PER_SCHEMA = 12
VALUES = {
    "null": [None],
    "boolean": [True, False],
    "int": [2**31 - 1, -(2**24) - 1, 7],
    "long": [2**63 - 1, -(2**53) - 1, 7],
    "float": [1.5, -(2.0**100)],
    "double": [0.1, 1e300],
    "bytes": [b"\xff\xfe", b"", b"\x80"],
    "string": ["é", "text"],
    "date": [20_000],
    "time-millis": [1234],
    "timestamp-millis": [1_700_000_000_123],
    "timestamp-micros": [1_700_000_000_123_456],
    "uuid": [str(uuid.UUID(int=7))],
    "decimal": [b"\x04\xd2"],
}
LOSSY_PROMOTIONS = {"int": ["float"], "long": ["float", "double"], "bytes": ["string"]}
# The values that a promotion of the specification neither rounds nor fails to decode.
PROMOTABLE = {**VALUES, "int": [7], "long": [-7], "bytes": [b"text"]}
PRIMITIVES = list(VALUES)[:8]
DEFAULTS = dict(null=None, boolean=True, int=3, long=3, float=2.5, double=2.5, bytes="ÿ", string="d", array=[], map={})


def logical(base: str, name: str, **attributes) -> dict:
    return {"type": base, "logicalType": name, **attributes}


def record(*fields: dict, name: str = "R", **attributes) -> dict:
    return {"type": "record", "name": name, "fields": list(fields), **attributes}


def field(name: str, type: object = "int", **attributes) -> dict:
    return {"name": name, "type": type, **attributes}


def enum(name: str, symbols: str, **attributes) -> dict:
    return {"type": "enum", "name": name, "symbols": list(symbols), **attributes}


def fixed(name: str, size: int = 2, **attributes) -> dict:
    return {"type": "fixed", "name": name, "size": size, **attributes}


def retyped(old: object, new: object) -> tuple:
    return record(field("f", old)), record(field("f", new))


def added(type: object, default: object) -> tuple:
    return record(field("a")), record(field("a"), field("b", type, default=default))


MILLIS, MICROS = logical("long", "timestamp-millis"), logical("long", "timestamp-micros")
DATE, TIME, UUID = logical("int", "date"), logical("int", "time-millis"), logical("string", "uuid")
CENTS, MILLS = (logical("bytes", "decimal", precision=9, scale=scale) for scale in (2, 3))
LEAVES = [*PRIMITIVES, *PRIMITIVES, MILLIS, MICROS, DATE, TIME, UUID, CENTS, MILLS]
A, B = field("a"), field("b")
SAFE = [
    (record(A), record(field("b", "long", aliases=["a"]))),
    (record(A), record(field("a", aliases=["a", "z"]))),
    (record(A, name="x.R"), record(A, name="y.R")),
    (record(A, name="x.R"), record(field("b", aliases=["a"]), name="y.S", aliases=["x.R"])),
    (record(A, B), record(B)),
    (record(field("f", ["bytes", "string"]), A), record(field("f", ["bytes", "string"]))),
    added(["null", "string"], None),
    added(["null", "string"], "text"),
    added(["string", "null"], None),
    (record(field("f", record(A, name="I"))), record(field("f", record(A, name="I")), field("g", record(name="J", aliases=["I"]), default={}))),
    retyped("int", "long"),
    retyped("int", "double"),
    retyped("int", "float"),
    retyped("long", "double"),
    retyped("bytes", "string"),
    retyped("float", "double"),
    retyped("string", "bytes"),
    retyped(CENTS, {**CENTS, "precision": 12}),
    retyped("long", MILLIS),
    retyped(MILLIS, "long"),
    retyped("int", ["null", "long", "int"]),
    retyped("long", ["long", "double"]),
    retyped(enum("E", "AB"), enum("E", "CBA")),
    retyped(enum("E", "AB"), enum("F", "A", aliases=["E"], default="A")),
    retyped(enum("x.E", "AB"), enum("y.E", "AB")),
    retyped(["null", enum("x.E", "AB")], ["null", enum("y.E", "AB", aliases=["x.E"])]),
    retyped(["null", record(A, name="x.I")], ["null", record(A, name="y.I")]),
]
HARMFUL = [
    (record(A, B), record(field("b", aliases=["a"]))),
    (record(A, B), record(field("c", aliases=["a", "b"]))),
    (record(A), record(field("old", aliases=["a"]), A)),
    (record(A), record(field("old", aliases=["a"], default=0), field("a", default=0))),
    (record(A), record(field("b", aliases=["a"]), field("c", aliases=["a"]))),
    (record(A, B), record(field("a", aliases=["b"]), field("b", aliases=["a"]))),
    (record(A, name="x.R"), record(field("b", aliases=["a"], default=0), name="y.R")),
    (record(field("f", enum("E", "A"))), record(field("f", enum("E", "A")), field("g", enum("F", "B", aliases=["E"]), default="B"))),
    retyped([enum("E", "A"), enum("F", "B")], [enum("E", "AB", aliases=["F"])]),
    retyped(["null", enum("x.E", "AB")], ["null", enum("y.E", "ABC")]),
    retyped(fixed("x.F"), ["null", fixed("y.F")]),
    retyped(record(A, name="x.I"), [record(field("b", default=0), name="y.I"), record(A, name="x.I")]),
    retyped(record(A, name="x.I"), [record(A, name="y.I"), record(field("b", default=0), name="z.I")]),
    retyped("long", ["double", "long"]),
    retyped("bytes", ["string", "bytes"]),
    retyped(MILLIS, MICROS),
    retyped(DATE, TIME),
    retyped(DATE, MILLIS),
    retyped("string", UUID),
    retyped("bytes", CENTS),
    retyped(CENTS, MILLS),
    added(["double", "null"], None),
    added([{"type": "array", "items": "int"}, "null"], None),
    added("bytes", "€"),
    added([enum("E", "A"), "null"], None),
    added(["null", enum("E", "A"), "int"], 1),
    (record(field("f", ["null", enum("E", "A")])), record(field("f", ["null", "int", enum("F", "A", aliases=["E"])]), aliases=["F"])),
    added(UUID, ""),
    added([UUID, enum("E", "A")], "A"),
    added(TIME, -1),
    added(CENTS, ""),
]


def kind(schema: object) -> str:
    return "union" if isinstance(schema, list) else schema if isinstance(schema, str) else schema["type"]


def slots(parent: object, key: object) -> list[tuple]:
    """The container and the key of a type, and of each type in it."""
    schema = parent[key]
    inner = {"array": [(schema, "items")], "map": [(schema, "values")]}.get(kind(schema), [])
    if kind(schema) == "union":
        inner = [(schema, index) for index in range(len(schema))]
    elif kind(schema) == "record":
        inner = [(it, "type") for it in schema["fields"]]
    return [(parent, key), *(slot for it in inner for slot in slots(*it))]


def types(schema: object, *kinds: str) -> list:
    return [parent[key] for parent, key in slots([schema], 0) if kind(parent[key]) in kinds]


def fresh(rng: random.Random, prefix: str) -> str:
    return f"{prefix}{rng.randrange(10**6)}"


def random_type(rng: random.Random, depth: int, is_branch: bool = False) -> object:
    choice = rng.randrange(12 if depth else 7)
    if choice < 5:
        return copy.deepcopy(rng.choice(LEAVES))
    if choice == 5:
        return enum(fresh(rng, "x.E"), [fresh(rng, "S") for _ in range(3)])
    if choice == 6:
        return fixed(fresh(rng, "x.F"))
    if choice == 7:
        name, key = rng.choice([("array", "items"), ("map", "values")])
        return {"type": name, key: random_type(rng, depth - 1)}
    if choice == 8 or is_branch:
        return random_record(rng, depth - 1)
    return [random_type(rng, depth - 1, True) for _ in range(2)]


def random_record(rng: random.Random, depth: int = 2) -> dict:
    fields = [field(fresh(rng, "f"), random_type(rng, depth)) for _ in range(rng.randint(1, 3))]
    return record(*fields, name=fresh(rng, "x.R"))


def default_of(rng: random.Random, schema: object) -> object:
    if kind(schema) == "union":
        return default_of(rng, rng.choice(schema))
    if kind(schema) == "record":
        return {it["name"]: default_of(rng, it["type"]) for it in schema["fields"]}
    if kind(schema) == "enum":
        return schema["symbols"][0]
    if kind(schema) == "fixed":
        return "x" * schema["size"]
    return VALUES["uuid"][0] if schema == UUID else DEFAULTS[kind(schema)]


def mutate(rng: random.Random, root: dict) -> None:
    fields = rng.choice(types(root, "record"))["fields"]
    one, other = rng.choice(fields), rng.choice(fields)
    named, other_named = (rng.choice(types(root, "record", "enum", "fixed")) for _ in range(2))
    parent, key = rng.choice(slots([root], 0)[1:])
    union = rng.choice(types(root, "union") or [[]])
    choice = rng.choice(types(root, "enum") or [enum("E", "A")])
    match rng.randrange(14):
        case 0:
            aliases = rng.choice([[], [], [one["name"]]])
            fields.append(field(fresh(rng, "f"), random_type(rng, 1), default=None, aliases=aliases))
        case 1 if one is not other:
            fields.remove(one)
            other["aliases"] = rng.choice([[], [one["name"]]])
        case 2:
            one.update(name=fresh(rng, "f"), aliases=[one["name"]])
        case 3:
            one["aliases"] = [other["name"]]
        case 4:
            named.update(name=fresh(rng, "x.N"), aliases=[named["name"]])
        case 5:
            named.update(name="y" + named["name"], aliases=rng.choice([[], [named["name"]]]))
        case 6:
            named["aliases"] = [other_named["name"]]
        case 7 if not isinstance(parent, list) and kind(parent[key]) != "union":
            parent[key] = rng.sample([parent[key], random_type(rng, 1, True)], 2)
        case 8:
            union.insert(rng.randint(0, len(union)), random_type(rng, 1, True))
        case 9:
            union.reverse()
            fields.reverse()
        case 10:
            choice["symbols"] = [*choice["symbols"][1:], fresh(rng, "S")]
            choice["default"] = choice["symbols"][0]
        case 11 if union:
            # A type with the name of a branch, in another namespace.
            twin = rng.choice([random_record(rng, 0), fixed("F"), enum("E", [fresh(rng, "S")])])
            names = [it["name"] for it in union if isinstance(it, dict) and "name" in it]
            union.insert(rng.randint(0, len(union)), {**twin, "name": "z" + rng.choice(names or ["x.T"])})
        case _:
            family = rng.choice([PRIMITIVES[2:6] + [MILLIS, MICROS, DATE, TIME], PRIMITIVES[6:] + [UUID, CENTS, MILLS]])
            if found := [(parent, key) for parent, key in slots([root], 0) if parent[key] in family]:
                parent, key = rng.choice(found)
                parent[key] = copy.deepcopy(rng.choice(family))
    # A default must stay a value of its field's type.
    for it in (it for owner in types(root, "record") for it in owner["fields"] if "default" in it):
        it["default"] = default_of(rng, it["type"])


def label(branch: object) -> str:
    return branch["name"] if kind(branch) in ("record", "enum", "fixed") else kind(branch)


def text(schema: dict) -> str | None:
    names = [it["name"] for it in types(schema, "record", "enum", "fixed")]
    for distinct in [names, *([label(it) for it in union] for union in types(schema, "union"))]:
        if len(set(distinct)) < len(distinct):
            return None
    return json.dumps(schema)


def random_value(rng: random.Random, leaves: dict, schema: object) -> object:
    match kind(schema):
        case "union":
            branch = rng.choice(schema)
            return label(branch), random_value(rng, leaves, branch)
        case "record":
            return {it["name"]: random_value(rng, leaves, it["type"]) for it in schema["fields"]}
        case "array":
            return [random_value(rng, leaves, schema["items"]) for _ in range(2)]
        case "map":
            return {"key": random_value(rng, leaves, schema["values"])}
        case "enum":
            return rng.choice(schema["symbols"])
        case "fixed":
            return rng.randbytes(schema["size"])
    return rng.choice(leaves[schema if isinstance(schema, str) else schema["logicalType"]])


@functools.cache
def written(old: str, is_promoted: bool) -> list[str]:
    """Encoded values, in hex."""
    schema, rng, values = json.loads(old), random.Random(old), []
    # Without logical types, fastavro writes the numbers and bytes as they are given.
    bare = fastavro.parse_schema(json.loads(old.replace('"logicalType"', '"doc"')))
    for _ in range(VALUES_PER_SCHEMA):
        fastavro.schemaless_writer(out := io.BytesIO(), bare, random_value(rng, PROMOTABLE if is_promoted else VALUES, schema))
        values.append(out.getvalue().hex())
    return values


def plain(value: object) -> object:
    """A value as JSON. Bytes are {"$bytes": hex}, and dates, times, decimals and UUIDs are {"$logical": text}."""
    if isinstance(value, dict):
        return {key: plain(it) for key, it in value.items()}
    if isinstance(value, list):
        return [plain(it) for it in value]
    if isinstance(value, bytes):
        return {"$bytes": value.hex()}
    return value if isinstance(value, None | int | float | str) else {"$logical": str(value)}


def python(writer: dict, reader: dict | None, values: list[str]) -> list:
    def read(value: str) -> object:
        try:
            return plain(fastavro.schemaless_reader(io.BytesIO(bytes.fromhex(value)), writer, reader))
        except Exception as error:
            return {"$error": repr(error)}

    return [read(it) for it in values]


def java(writer: dict, reader: dict | None, values: list[str]) -> list:
    print(json.dumps([writer, reader or writer, values]), file=JAVA.stdin, flush=True)
    return json.loads(JAVA.stdout.readline())


def difference(old: dict, new: dict, expected: object, read: object) -> str | None:
    """How a value that was read with `new` differs from the one that was written with `old`."""
    fields = [it for owner in types(new, "record") for it in owner["fields"]]
    aliases = {it["name"]: it.get("aliases", []) for it in fields}
    kept = {"key", "$bytes", "$logical", *aliases, *(alias for it in aliases.values() for alias in it)}
    symbols = [{symbol for it in types(schema, "enum") for symbol in it["symbols"]} for schema in (old, new)]

    def walk(expected: object, read: object):
        if isinstance(read, dict) and "$error" in read:
            yield f"fails with {read['$error']!r:.200}"
        elif sum(isinstance(it, dict) and "$logical" in it for it in (expected, read)) == 1:
            pass  # A logical type was added or removed.
        elif isinstance(expected, dict) and isinstance(read, dict):
            for name, value in expected.items():
                targets = [it for it in read if it == name or name in aliases.get(it, [])]
                if not targets and name in kept:
                    yield f"loses {name}"
                for target in targets:
                    yield from walk(value, read[target])
        elif isinstance(expected, list) and isinstance(read, list) and len(expected) == len(read):
            for pair in zip(expected, read):
                yield from walk(*pair)
        elif isinstance(expected, str) and (expected in symbols[0] - symbols[1] or read == plain(expected.encode())):
            pass  # The enum's default replaces a removed symbol, or a string is read as bytes.
        elif isinstance(read, str) and expected == plain(read.encode()):
            pass  # Bytes are read as a string.
        elif expected != read:
            yield f"reads {expected!r} as {read!r}"

    return next(walk(expected, read), None)


def kinds_in(schema: object) -> list[str]:
    """The kinds of types in a field's type, without those in its records."""
    if kind(schema) == "union":
        return [it for branch in schema for it in kinds_in(branch)]
    if kind(schema) in ("array", "map"):
        return kinds_in(schema.get("items", schema.get("values")))
    return [kind(schema)]


def is_promoted(old: dict, new: dict) -> bool:
    """Whether a field loses a type, and has one to which the specification promotes it with a loss."""
    old_fields, new_fields = ([it for owner in types(schema, "record") for it in owner["fields"]] for schema in (old, new))
    for before, after in itertools.product(old_fields, new_fields):
        if before["name"] in (after["name"], *after.get("aliases", [])):
            had, has = Counter(kinds_in(before["type"])), Counter(kinds_in(after["type"]))
            if any(has[to] for lost in had - has for to in LOSSY_PROMOTIONS.get(lost, [])):
                return True
    return False


def misread(old_text: str, new_text: str) -> str | None:
    old, new = json.loads(old_text), json.loads(new_text)
    values = written(old_text, is_promoted(old, new))
    for name, read in (("fastavro", python), ("Java", java)):
        readings = (read(old, it, values) for it in (None, {**old, "doc": "the same schema"}, new))
        for expected, unchanged, changed in zip(*readings):
            # A value that the reader also misreads with an unchanged schema says nothing about the change.
            if expected == unchanged and "$error" not in expected and (found := difference(old, new, expected, changed)):
                return f"{name} {found}"
    return None


with subprocess.Popen(sys.argv[1:], stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as JAVA:
    safe, harmful = ([(json.dumps(old), json.dumps(new)) for old, new in it] for it in (SAFE, HARMFUL))
    verdicts.check("AVRO", misread, safe, harmful, verdicts.generated(random_record, mutate, text))
