"""Compares `quipu pub` and `quipu sub` with confluent-kafka's serializers, for values of many types.

The topics do not validate, so `quipu pub` has only their subjects to go by."""

import json
import os
import subprocess
from datetime import date, datetime, time, timezone
from decimal import Decimal

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf import duration_pb2, struct_pb2, timestamp_pb2, wrappers_pb2

SERVERS = {"bootstrap.servers": os.environ["KAFKA_SERVERS"]}
registry = SchemaRegistryClient({"url": os.environ["SCHEMA_REGISTRY"]})


# Each format returns a serializer, a deserializer, a value and its JSON.
def avro(settings):
    def logical(of, kind, **more):
        return {"type": of, "logicalType": kind, **more}

    large, due = Decimal("-1234567890123456789012.34"), datetime(2026, 1, 2, 3, 4, 5, 6, timezone.utc)
    cases = [
        ("long", 2**63 - 1, 2**63 - 1),
        ("double", 0.1, Decimal("0.1")),
        ("bytes", b"\xff", "/w=="),
        ({"type": "enum", "name": "State", "symbols": ["OPEN", "CLOSED"]}, "CLOSED", "CLOSED"),
        ({"type": "map", "values": {"type": "array", "items": ["null", "string"]}}, {"a": [None, "ü"]}, {"a": [None, "ü"]}),
        (logical("bytes", "decimal", precision=24, scale=2), large, large),
        (logical("fixed", "decimal", precision=24, scale=2, size=16, name="Sum"), large, large),
        (logical("int", "date"), date(1969, 7, 20), "1969-07-20"),
        (logical("int", "time-millis"), time(9, 30), "09:30:00"),
        (logical("long", "timestamp-micros"), due, "2026-01-02T03:04:05.000006Z"),
    ]
    types, value, printed = ({f"f{at}": it for at, it in enumerate(column)} for column in zip(*cases))
    schema = {"type": "record", "name": "All", "fields": [{"name": name, "type": it} for name, it in types.items()]}
    return AvroSerializer(registry, json.dumps(schema), conf=settings), AvroDeserializer(registry), value, printed


def json_schema(settings):
    serialize = JSONSerializer('{"title": "All", "type": "object"}', registry, conf=settings)
    return serialize, JSONDeserializer(None, schema_registry_client=registry), {"id": 2**63}, {"id": 2**63}


def protobuf(settings):
    scalars = {"int32": -1, "uint64": 2**64 - 1, "sint64": -(2**63), "sfixed32": -2, "fixed64": 2**63, "float": 0.5}
    scalars |= {"bool": False, "string": "ü", "bytes": "/w=="}
    messages = {"Timestamp": "2026-01-02T03:04:05.006Z", "Duration": "-1.500s", "Int32Value": 0}
    messages |= {"Struct": {"a": [None, True, 1.5, "b", {}]}}
    imports = [it.DESCRIPTOR for it in (duration_pb2, struct_pb2, timestamp_pb2, wrappers_pb2)]
    file = descriptor_pb2.FileDescriptorProto(name="all.proto", syntax="proto3", dependency=[it.name for it in imports])
    fields, printed = file.message_type.add(name="All").field, {}
    for name, it in (scalars | messages).items():
        kind = {"type": f"TYPE_{name.upper()}"} if name in scalars else {"type": 11, "type_name": f".google.protobuf.{name}"}
        for label, content in (("LABEL_OPTIONAL", it), ("LABEL_REPEATED", [it, it])):
            printed[fields.add(name=f"f{len(fields)}", number=len(fields) + 1, label=label, **kind).name] = content
    added = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    All = message_factory.GetMessageClass(added.message_types_by_name["All"])
    value = json_format.ParseDict(printed, All())
    return ProtobufSerializer(All, registry, settings), ProtobufDeserializer(All, None, registry), value, printed


def quipu(*arguments):
    return subprocess.check_output(["quipu", *arguments], text=True)


def compare(topic, serialize, deserialize, value, printed):
    quipu("topic", "create", topic, "--partitions=1")
    key = AvroSerializer(registry, '"string"')("permit-1", SerializationContext(topic, MessageField.KEY))
    context, producer = SerializationContext(topic, MessageField.VALUE, []), Producer(SERVERS)
    producer.produce(topic, serialize(value, context), key, headers=context.headers)
    producer.flush()
    line = quipu("replay", topic, "-o", "raw")
    assert json.loads(line, parse_float=Decimal) == printed, line
    quipu("pub", topic, "--key=permit-1", line)
    consumer = Consumer({**SERVERS, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    for record in (consumer.poll(), consumer.poll()):
        found = deserialize(record.value(), SerializationContext(topic, MessageField.VALUE, record.headers()))
        assert (record.key(), found) == (key, value), (record.key(), found)
    consumer.close()


for codec in (avro, json_schema, protobuf):
    compare(f"{codec.__name__}-prefix", *codec({}))
    compare(f"{codec.__name__}-header", *codec({"schema.id.serializer": header_schema_id_serializer}))
