"""Registers the schemas in packages/ at SCHEMA_REGISTRY, and compares the results with a reference implementation.

    real_schemas.py FORMAT PACKAGES JAVA…

PACKAGES lists jars and directories, separated by colons. The program prints one line for each
difference that is not in REFUSED, and then a summary.
"""

import base64
import json
import subprocess
import sys
import tempfile
import zipfile
from collections import Counter
from pathlib import Path
from typing import Iterator, NamedTuple
from urllib.parse import quote

import jsonschema
import referencing.jsonschema
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_tools import protoc
from jsonschema_specifications import REGISTRY as META_SCHEMAS

from verdicts import Registry

FORMAT, PACKAGES, *JAVA = sys.argv[1:]
# The valid files that the registry must refuse, with a part of its reason. The reference pages list these limits.
REFUSED = {
    "cel/expr/conformance/proto2/test_all_types.proto": "groups are not supported",
    "cel/expr/conformance/proto2/test_all_types_extensions.proto": "test_all_types.proto",
    "check_jsonschema/builtin_schemas/vendor/azure-pipelines.json": "at most 1048576",
}


class Case(NamedTuple):
    name: str
    text: str
    is_valid: bool
    #: The form in which a serializer looks the schema up.
    sent: str | None
    imports: list[str] = []


def files(suffix: str) -> dict[str, str]:
    """The texts by their paths in a package."""
    found = {}
    for package in map(Path, PACKAGES.split(":")):
        if package.is_dir():
            found |= {str(it.relative_to(package)): it.read_bytes() for it in package.rglob(f"*{suffix}")}
        else:
            with zipfile.ZipFile(package) as jar:
                found |= {it: jar.read(it) for it in jar.namelist() if it.endswith(suffix)}
    return {name: found[name].decode() for name in sorted(found)}


def avro() -> Iterator[Case]:
    texts = files(".avsc")
    printed = subprocess.check_output([*JAVA, "Parse"], input=json.dumps([*texts.values()]).encode())
    for (name, text), sent in zip(texts.items(), json.loads(printed), strict=True):
        yield Case(name, text, sent is not None, sent)


def protobuf() -> Iterator[Case]:
    """protoc lists each file after its imports. Serializers do not register the files of protoc itself."""
    texts = files(".proto")
    # All of Envoy would take minutes. These two of its files import many of the others.
    roots = ("/v3/bootstrap.proto", "/v3/http_connection_manager.proto")
    selected = [it for it in texts if not it.startswith("envoy/") or it.endswith(roots)]
    with tempfile.TemporaryDirectory() as directory:
        for name, text in texts.items():
            Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
            Path(directory, name).write_text(text)
        output = Path(directory, "out")
        assert protoc.main(["protoc", f"-I{directory}", f"-o{output}", "--include_imports", *selected]) == 0
        compiled = FileDescriptorSet.FromString(output.read_bytes()).file
    own = {it for it in texts if not it.startswith("google/protobuf/")}
    for file in (it for it in compiled if it.name in own):
        sent = base64.b64encode(file.SerializeToString()).decode()
        yield Case(file.name, texts[file.name], True, sent, [it for it in file.dependency if it in own])


def resolve_all(resource: referencing.Resource, resolver) -> None:
    if isinstance(resource.contents, dict):
        if "$ref" in resource.contents:
            resolver.lookup(resource.contents["$ref"])
        for inner in (it for it in resource.subresources() if isinstance(it.contents, dict)):
            resolve_all(inner, resolver.in_subresource(inner))


def json_schema() -> Iterator[Case]:
    """A schema counts as valid if it matches its meta-schema, and each `$ref` resolves without other files."""
    for name, text in files(".json").items():
        if '"$schema"' not in text or "$schema" not in (schema := json.loads(text)):
            continue
        try:
            resource = referencing.Resource.from_contents(schema, referencing.jsonschema.DRAFT7)
            known = META_SCHEMAS.with_resource(resource.id() or "", resource).crawl()
            resolve_all(resource, known.resolver(resource.id() or ""))
            jsonschema.validators.validator_for(schema, jsonschema.Draft7Validator).check_schema(schema)
        except (jsonschema.SchemaError, referencing.exceptions.Unresolvable):
            yield Case(name, text, False, None)
        else:
            yield Case(name, text, True, json.dumps(schema, sort_keys=True))


def main() -> None:
    registry, counts = Registry(FORMAT), Counter()
    for case in {"AVRO": avro, "PROTOBUF": protobuf, "JSON": json_schema}[FORMAT]():
        path = f"/subjects/{quote(case.name, safe='')}"
        references = [{"name": it, "subject": it, "version": 1} for it in case.imports]
        registered = registry.send(f"{path}/versions", case.text, references)
        counts[case.is_valid, "id" in registered] += 1
        if case.name in REFUSED:
            if REFUSED[case.name] not in registered.get("message", ""):
                print(f"{case.name} must be refused with '{REFUSED[case.name]}', but got {registered}")
        elif case.is_valid != ("id" in registered):
            print(f"{case.name} is {'valid' if case.is_valid else 'invalid'}, but got {registered}")
        elif case.is_valid:
            found = registry.send(path, case.sent, references)
            if found.get("id") == registered["id"]:
                counts["found"] += 1
            else:
                print(f"{case.name} is not found by its serializer: {found}")
    if counts["found"] < 100:
        print("too few schemas were found, so the check shows little")
    print(f"valid: {counts[True, True]} accepted, of which serializers find {counts['found']}, and "
          f"{counts[True, False]} refused; invalid: {counts[False, True]} accepted and {counts[False, False]} refused")


main()
