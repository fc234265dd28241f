"""Compiles Protobuf schemas with protoc, and reads the values of their message M with Python's library."""

import functools
import random
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message
from grpc_tools import protoc

import verdicts

VALUES_PER_SCHEMA = 16
SIGNED = {bits: [-(2 ** (bits - 1)), 2 ** (bits - 1) - 1, 0] for bits in (32, 64)}
UNSIGNED = {bits: [2**bits - 1, 2, 0] for bits in (32, 64)}
VALUES = {
    **{f"{name}{bits}": SIGNED[bits] for name in ("int", "sint", "sfixed") for bits in SIGNED},
    **{f"{name}{bits}": UNSIGNED[bits] for name in ("uint", "fixed") for bits in UNSIGNED},
    "bool": [True, False],
    "float": [1.5, 0.0],
    "double": [0.1, 0.0],
    "string": ["é", "text", ""],
    "bytes": [b"\xff", b"\x80\x01", b""],
}
TYPE_NAMES = {getattr(FieldDescriptor, f"TYPE_{it.upper()}"): it for it in [*VALUES, "enum", "message"]}
FAMILIES = [
    ["int32", "int64", "uint32", "uint64", "bool", "E", "F"],
    ["sint32", "sint64", "int32"],
    ["fixed32", "sfixed32", "float"],
    ["fixed64", "sfixed64", "double"],
    ["string", "bytes", "N", "O"],
]


def pair(old: str, new: str, syntax: str = "33") -> tuple[str, str]:
    """Two files with these members of M, and with one digit of `syntax` each."""
    return tuple(f'syntax = "proto{digit}"; message M {{ {it} }}' for digit, it in zip(syntax, (old, new)))


A, B, C = "string a = 1;", "string b = 2;", "string c = 3;"
EXTENDED = "extensions 9; extend M { optional %s x = 9; }"
SAFE = [
    pair(f"oneof o {{ {A} {B} }}", f"oneof p {{ {A} {B} {C} }}"),
    pair(f"oneof o {{ {A} {B} }}", f"oneof o {{ {A} }} {B}"),
    pair(f"oneof o {{ {A} {B} }}", f"oneof o {{ {A} }} oneof p {{ {B} }}"),
    pair(f"oneof o {{ {A} }} oneof p {{ {B} }}", f"oneof p {{ {A} }} oneof o {{ {B} }}"),
    pair(f"oneof o {{ {A} {B} }}", f"optional {A} optional {B}"),
    pair(f"optional {A}", f"oneof o {{ {A} {B} }}"),
    pair(A, "repeated bytes renamed = 1;"),
    pair(A, "reserved 1; int64 a = 2;"),
    pair("uint32 a = 1; bool b = 2; sint32 c = 3;", "int64 a = 1; int32 b = 2; sint64 c = 3;"),
    pair("repeated int32 a = 1;", "repeated int64 a = 1 [packed = false];"),
    pair("map<int32, string> a = 1;", "map<int64, bytes> b = 1;"),
    pair("E e = 1; enum E { X = 0; Y = 1; Z = 2; }", "E e = 1; enum E { X = 0; W = 1; }"),
    pair("optional E e = 1; enum E { X = 1; }", "optional F e = 1; enum F { X = 1; Y = 2; }", "22"),
    pair(f"optional {A}", A, "23"),
    pair(EXTENDED % "int32", "optional int64 x = 9;", "22"),
]
HARMFUL = [
    pair(f"oneof o {{ {A} }} oneof p {{ {B} }}", f"oneof o {{ {A} {B} }}"),
    pair(f"oneof o {{ {A} }} oneof p {{ {B} }}", f"oneof q {{ {A} {B} }}"),
    pair(f"oneof o {{ {A} {B} }}", f"oneof p {{ {A} }}"),
    pair(f"optional {A} optional {B}", f"oneof o {{ {A} {B} }}"),
    pair(f"repeated {A}", A),
    pair(f"repeated {A}", f"oneof o {{ {A} }}"),
    pair(f"repeated N n = 1; message N {{ {A} }}", f"N n = 1; message N {{ {A} }}"),
    pair(f"{A} {B}", "string b = 1; string a = 2;"),
    pair("bytes a = 1;", A),
    pair("int64 a = 1;", "int32 a = 1;"),
    pair("int32 a = 1;", "uint64 a = 1;"),
    pair("int32 a = 1;", "bool a = 1;"),
    pair("fixed32 a = 1;", "sfixed32 a = 1;"),
    pair("map<int64, string> a = 1;", "map<int32, string> a = 1;"),
    pair("E e = 1; enum E { X = 0; Y = 1; Z = 2; }", "E e = 1; enum E { X = 0; Z = 1; Y = 2; }"),
    pair("optional E e = 1; enum E { X = 1; Y = 2; }", "optional E e = 1; enum E { X = 1; }", "22"),
    pair("optional E e = 1; enum E { X = 1; Y = 2; }", "optional E e = 1; enum E { Y = 2; X = 1; }", "22"),
    pair("optional int32 e = 1;", "optional E e = 1; enum E { X = 0; }", "22"),
    pair("int32 a = 1;", "optional int32 a = 1 [default = 5];", "32"),
    pair(EXTENDED % "string", EXTENDED % "int32", "22"),
    pair(EXTENDED % "string", "optional int32 y = 9;", "22"),
]


@dataclass
class Field:
    name: str
    number: int
    type: str
    #: A label, `map<KEY>`, or `oneof NAME`.
    place: str
    option: str = ""

    def text(self, is_proto2: bool) -> str:
        place = "" if self.place.startswith("oneof") else self.place or "optional" * is_proto2
        type = f"{place[:-1]}, {self.type}>" if place.startswith("map") else f"{place} {self.type}"
        is_allowed = {
            "packed": place == "repeated" and self.type not in FAMILIES[-1],
            "default": is_proto2 and place == "optional" and "int" in self.type,
        }.get(self.option.split("=")[0])
        return f"{type} {self.name} = {self.number}{f' [{self.option}]' if is_allowed else ''};"


@dataclass
class File:
    is_proto2: bool
    messages: dict[str, list[Field]]
    #: The names of the constants of each enum, by number.
    enums: dict[str, dict[int, str]]


PLACES = ["", "", "optional", "repeated", "required", "map<int32>", "map<int64>", *["oneof o", "oneof p"] * 3]


def random_field(rng: random.Random, number: int) -> Field:
    return Field(f"f{rng.randrange(10**6)}", number, rng.choice(rng.choice(FAMILIES)), rng.choice(PLACES))


def random_file(rng: random.Random) -> File:
    sizes = {"M": 5, "N": 2, "O": 1}
    messages = {name: [random_field(rng, 1 + it) for it in range(size)] for name, size in sizes.items()}
    return File(rng.random() < 0.4, messages, {name: {it: f"{name}{it}" for it in range(3)} for name in "EF"})


def mutate(rng: random.Random, file: File) -> None:
    fields = file.messages[rng.choice("MMMN")]
    one, other, constants = rng.choice(fields), rng.choice(fields), file.enums[rng.choice("EF")]
    match rng.randrange(13):
        case 0:
            fields.append(random_field(rng, max(it.number for it in fields) + 1))
        case 1 if one is not other:
            fields.remove(one)
        case 2:
            one.name += "_renamed"
        case 3:
            one.number, other.number = other.number, one.number
        case 4 | 5:
            one.place = rng.choice(PLACES)
        case 6:
            # Renames a oneof, or merges it with the other.
            source, target = rng.sample(["oneof o", "oneof p", "oneof q"], 2)
            for it in fields:
                it.place = target if it.place == source else it.place
        case 7:
            one.option = rng.choice(["packed=true", "packed=false", "default=5"])
        case 8:
            file.is_proto2 = not file.is_proto2
        case 9 if len(constants) > 1:
            name = constants.pop(max(constants))
            constants.update(rng.choice([{}, {7: name}, {2: f"{name}_RENAMED"}]))
        case 10:
            constants[max(constants) + 1] = f"C{rng.randrange(10**6)}"
        case _:
            one.type = rng.choice(next(it for it in FAMILIES if one.type in it))


def text(file: File) -> str:
    parts = [f'syntax = "proto{2 if file.is_proto2 else 3}";']
    for name, fields in file.messages.items():
        groups = {}
        for it in fields:
            # A required message could require itself.
            is_dropped = it.place == "required" and (not file.is_proto2 or it.type in file.messages)
            line = Field(it.name, it.number, it.type, "" if is_dropped else it.place, it.option).text(file.is_proto2)
            groups.setdefault(it.place if it.place.startswith("oneof") else "", []).append(line)
        members = [f"{oneof} {{ {' '.join(it)} }}" if oneof else " ".join(it) for oneof, it in groups.items()]
        parts.append(f"message {name} {{ {' '.join(members)} }}")
    for name, constants in file.enums.items():
        parts.append(f"enum {name} {{ {' '.join(f'{it} = {number};' for number, it in constants.items())} }}")
    return " ".join(parts)


@functools.cache
def compiled(schema: str) -> type[Message]:
    with tempfile.TemporaryDirectory() as directory:
        source, output = Path(directory, "m.proto"), Path(directory, "out")
        source.write_text(schema)
        assert protoc.main(["protoc", f"-I{directory}", f"-o{output}", str(source)]) == 0, schema
        pool = descriptor_pool.DescriptorPool()
        pool.Add(descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file[0])
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("M"))


def fields_of(message: Message) -> dict[int, FieldDescriptor]:
    described = message.DESCRIPTOR
    return {it.number: it for it in [*described.fields, *described.file.pool.FindAllExtensions(described)]}


def is_map(field: FieldDescriptor) -> bool:
    return bool(field.message_type) and field.message_type.GetOptions().map_entry


def get(message: Message, field: FieldDescriptor):
    return message.Extensions[field] if field.is_extension else getattr(message, field.name)


def scalar(rng: random.Random, field: FieldDescriptor) -> object:
    return rng.choice([it.number for it in field.enum_type.values] if field.enum_type else VALUES[TYPE_NAMES[field.type]])


def fill(rng: random.Random, message: Message, depth: int = 2) -> Message:
    """Sets most fields, in a random order, so that each member of a oneof is sometimes the last."""
    message.SetInParent()
    fields = list(fields_of(message).values())
    for field in rng.sample(fields, len(fields)):
        if not field.is_required and (depth == 0 or rng.random() < 0.25):
            continue
        if is_map(field):
            key, value = field.message_type.fields
            if value.message_type:
                fill(rng, get(message, field)[scalar(rng, key)], depth - 1)
            else:
                get(message, field)[scalar(rng, key)] = scalar(rng, value)
        elif field.message_type:
            for it in [get(message, field).add() for _ in range(2)] if field.is_repeated else [get(message, field)]:
                fill(rng, it, depth - 1)
        elif field.is_repeated:
            get(message, field).extend(scalar(rng, field) for _ in range(2))
        elif field.is_extension:
            message.Extensions[field] = scalar(rng, field)
        else:
            setattr(message, field.name, scalar(rng, field))
    return message


@functools.cache
def written(old: str) -> list[Message]:
    rng = random.Random(old)
    return [fill(rng, compiled(old)()) for _ in range(VALUES_PER_SCHEMA)]


def values(message: Message, field: FieldDescriptor, with_default: bool) -> list[tuple]:
    """What an application gets from a field: each value, with the field that gives its type."""
    found = get(message, field)
    if is_map(field):
        return [it for key in sorted(found) for it in zip((key, found[key]), field.message_type.fields)]
    if field.is_repeated:
        return [(it, field) for it in found]
    is_set = any(it.number == field.number for it, _ in message.ListFields())
    return [(found, field)] if is_set or with_default else []


def differences(message: Message, read: Message):
    """How `read` differs from the message that was written. Fields that the reader has removed do not count."""
    writers, readers = fields_of(message), fields_of(read)
    for field in writers.values():
        # An application finds a field by its name, and the wire format by its number.
        named = (it for it in readers.values() if (it.name, it.type) == (field.name, field.type))
        for target in {readers.get(field.number), *named} - {None}:
            with_default = not (field.is_repeated or target.is_repeated or field.message_type or target.message_type)
            before, after = values(message, field, with_default), values(read, target, with_default)
            if len(before) != len(after):
                yield f"{field.name} has {len(after)} values instead of {len(before)}"
            for (old, old_type), (new, new_type) in zip(before, after):
                if old_type.message_type and new_type.message_type:
                    yield from differences(old, new)
                elif old != new and not (isinstance(old, str) and old.encode() == new):
                    yield f"{field.name} is read as {new!r} instead of {old!r}"
                elif old_type.enum_type and new_type.enum_type:
                    name = old_type.enum_type.values_by_number[old].name
                    if (it := new_type.enum_type.values_by_name.get(name)) and it.number != new:
                        yield f"{field.name} is no longer {name}"
    for field, _ in message.ListFields():
        if field.containing_oneof and field.number not in readers:
            kept = (readers.get(it.number) for it in field.containing_oneof.fields)
            if any(it and it.containing_oneof and it.containing_oneof.name[0] != "_" for it in kept):
                yield f"the oneof of {field.name} is read as not set"


def misread(old: str, new: str) -> str | None:
    for message in written(old):
        read = None
        with suppress(DecodeError):
            read = compiled(new).FromString(message.SerializeToString())
        if read is None or not read.IsInitialized():
            return "the value cannot be parsed"
        if found := next(differences(message, read), None):
            return found
    return None


verdicts.check("PROTOBUF", misread, SAFE, HARMFUL, verdicts.generated(random_file, mutate, text))
