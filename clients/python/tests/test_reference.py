"""The API reference agrees with the code."""

import os

import reference
from node import ROOT


def test_every_public_name_has_a_docstring():
    assert [it.name for it in reference.entries() if not it.definition.docstring] == []


def test_the_reference_is_current():
    file = ROOT / "docs/reference/python.md"
    page = reference.page()
    if os.environ.get("UPDATE_EXPECT"):
        file.write_text(page, encoding="utf-8")
    assert file.read_text(encoding="utf-8") == page, "run `UPDATE_EXPECT=1 cargo xtask python -k reference`"
