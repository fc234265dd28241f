"""The id of a reply, computed from its description alone. The Rust SDK checks the same vectors."""

import hashlib
import json
from pathlib import Path
from uuid import UUID

PAGE = Path(__file__).resolve().parents[3] / "docs/formats/envelope.md"


def reply_id(position, texts):
    data = position.to_bytes(8, "little")
    for text in map(str.encode, texts):
        data += len(text).to_bytes(8, "little") + text
    digest = bytearray(hashlib.sha256(data).digest()[:16])
    digest[6] = digest[6] & 0x0F | 0x80
    digest[8] = digest[8] & 0x3F | 0x80
    return str(UUID(bytes=bytes(digest)))


def test_the_vectors_follow_from_the_description():
    lines = PAGE.read_text(encoding="utf-8").splitlines()
    vectors = [json.loads(it) for it in lines if it.startswith('{"position"')]
    assert vectors
    for it in vectors:
        assert reply_id(it["position"], [it["group"], *it["handled"], *it["reply"]]) == it["id"]
