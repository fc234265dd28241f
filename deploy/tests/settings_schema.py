"""The schema of the chart's `config`, from the table of settings. A hook checks the values with the binary."""

#: What the chart sets itself, by key or section.
OWN = ("archive.url", "node.id", "node.data-dir", "node.rack", "node.rack-file", "cluster.form-permit", "cluster.form-permit-command", "cluster.bootstrap", "cluster.join", "cluster.rejoin", "tls.certificate", "tls.key", "tls.ca", "tls.peer-names", "http.node-addresses", "listeners.")


def made(reference: dict[str, tuple[str, str]]) -> dict:
    """Sections with their keys; anything else is rejected."""
    sections: dict[str, dict] = {}
    for key in reference:
        if key.startswith(OWN[-1]) or key in OWN:
            continue
        section, name = key.split(".")
        described = sections.setdefault(section, {"type": "object", "additionalProperties": False, "properties": {}})
        # A secret must not reach the pod of the hook.
        described["properties"][name] = {"pattern": "^$|^(file|env):"} if reference[key][0] == "file:PATH or env:NAME" else {}
    return {
        "description": "Node settings, generated from docs/reference/config.md. Settings that the chart manages are omitted.",
        "type": "object",
        "additionalProperties": False,
        "properties": sections,
    }
