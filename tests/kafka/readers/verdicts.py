"""Compares the verdicts of the registry at SCHEMA_REGISTRY with what readers do.

It prints one line for each wrong verdict, and then a summary. QUIPU_SEED is the first seed of the
generated pairs.
"""

import copy
import http.client
import json
import os
import random
from collections import Counter
from typing import Callable
from urllib.parse import urlsplit

FIRST_SEED = int(os.environ.get("QUIPU_SEED", "1"))
SEEDS = 150
MUTANTS_PER_SEED = 5


class Registry:
    def __init__(self, format: str):
        self.format, self.subjects = format, {}
        self.connection = http.client.HTTPConnection(urlsplit(os.environ["SCHEMA_REGISTRY"]).netloc)

    def send(self, path: str, schema: str, references: list) -> dict:
        body = json.dumps({"schemaType": self.format, "schema": schema, "references": references})
        self.connection.request("POST", path, body, {"Content-Type": "application/json"})
        return json.load(self.connection.getresponse())

    def post(self, path: str, schema: str) -> dict:
        content = self.send(path, schema, [])
        assert "error_code" not in content, f"{content} for {schema}"
        return content

    def findings(self, old: str, new: str) -> list[str]:
        """The reasons why `new` cannot follow `old` at the default level, BACKWARD."""
        if old not in self.subjects:
            self.subjects[old] = f"{self.format}-{len(self.subjects)}"
            self.post(f"/subjects/{self.subjects[old]}/versions", old)
        verdict = self.post(f"/compatibility/subjects/{self.subjects[old]}/versions?verbose=true", new)
        return [] if verdict["is_compatible"] else verdict["messages"]


def generated(generate: Callable, mutate: Callable, text: Callable) -> list[tuple[str, str]]:
    """Random schemas, each paired with mutants in both orders. `text` is None for an invalid schema."""
    pairs = []
    for seed in range(FIRST_SEED, FIRST_SEED + SEEDS):
        rng = random.Random(seed)
        schema = generate(rng)
        original = text(schema)
        for number in range(MUTANTS_PER_SEED):
            mutant = copy.deepcopy(schema)
            for _ in range(rng.choice([1, 1, 2, 3])):
                mutate(rng, mutant)
            changed = text(mutant)
            if original and changed and changed != original:
                # The second order needs a registration, which takes longer than a check.
                pairs += [(original, changed), (changed, original)][: 2 if number < 2 else 1]
    return pairs


def check(format: str, misread: Callable, safe: list, harmful: list, others: list) -> None:
    """`misread(old, new)` says how a reader loses, changes or fails to read a value, if one does.

    The pairs in `safe` must be accepted. Those in `harmful` must be misread, which tests this check.
    """
    registry, counts = Registry(format), Counter()
    for old, new in [*safe, *harmful, *others]:
        findings, harm = registry.findings(old, new), misread(old, new)
        counts[bool(findings), bool(harm)] += 1
        if harm and not findings:
            print(f"called compatible, but {harm}: {old} -> {new}")
        elif findings and (old, new) in safe:
            print(f"refused with {findings}: {old} -> {new}")
        elif not harm and (old, new) in harmful:
            print(f"the readers show no harm: {old} -> {new}")
    accepted = counts[False, False] + counts[False, True]
    if accepted < len(others) / 4:
        print(f"only {accepted} pairs were accepted, so the check shows little")
    print(f"{counts.total()} pairs: {accepted} accepted, {counts[True, True]} refused and misread, "
          f"{counts[True, False]} refused by a stricter rule")
