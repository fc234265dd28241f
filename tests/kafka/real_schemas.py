"""Checks that the registry accepts the same schemas of well-known packages as the reference implementations."""

from typing import Callable

import install
from compatibility import PROGRAMS, check, readers
from node import Node

PACKAGES = PROGRAMS / "packages"


def command() -> Callable[[str], list]:
    """Downloads the packages, whose code is never run. Returns the command that checks a format."""
    python, java = readers()
    commands = install.python(PACKAGES / "requirements.txt"), install.node(PACKAGES / "package.json")
    directories = [variable.partition("=")[2] for _, variable, _ in commands]
    packages = ":".join([*directories, install.jars(PACKAGES / "pom.xml", "corpus")])
    return lambda format: [*python, PROGRAMS / "real_schemas.py", format, packages, *java]


def the_registry_accepts_and_finds_what_avro_for_java_accepts(node: Node, command: Callable) -> None:
    check(node, command("AVRO"))


def the_registry_accepts_and_finds_what_protoc_accepts(node: Node, command: Callable) -> None:
    check(node, command("PROTOBUF"))


def the_registry_accepts_and_finds_what_python_jsonschema_accepts(node: Node, command: Callable) -> None:
    check(node, command("JSON"))


TESTS = [
    the_registry_accepts_and_finds_what_avro_for_java_accepts,
    the_registry_accepts_and_finds_what_protoc_accepts,
    the_registry_accepts_and_finds_what_python_jsonschema_accepts,
]
