"""The results of versus.py, as `results.json` and `table.md`."""

import json
from pathlib import Path
from statistics import median

# What one run has measured, by the names in UNITS.
Figures = dict[str, float]

# The unit of each figure, and its digits after the decimal point.
UNITS = {
    "rate": ("records/s", 0),
    "seconds": ("s", 0),
    "cpu_seconds_per_gb": ("CPU s/GB", 2),
    "memory_mib": ("MiB", 0),
    "p50": ("ms p50", 0),
    "p99": ("ms p99", 0),
    "p99.9": ("ms p99.9", 0),
}


def describe(figures: Figures) -> str:
    return ", ".join(f"{figures[name]:,.{digits}f} {unit}" for name, (unit, digits) in UNITS.items() if name in figures)


def values(side: dict, figure: str) -> list[float]:
    return [run[figure] for run in side["runs"] if figure in run]


def spread(numbers: list[float], digits: int) -> str:
    if not numbers:
        return ""
    return f"{median(numbers):,.{digits}f} ({min(numbers):,.{digits}f}–{max(numbers):,.{digits}f})"


def cells(side: dict, *figures: str) -> list[str]:
    return [spread(values(side, it), UNITS[it][1]) for it in figures]


def markdown(lines: list[list[str]]) -> str:
    """The first line is the header. A table without other lines is omitted."""
    if len(lines) == 1:
        return ""
    widths = [max(map(len, column)) for column in zip(*lines)]
    lines = [lines[0], ["-" * it for it in widths], *lines[1:]]
    return "".join(f"| {' | '.join(map(str.ljust, line, widths))} |\n" for line in lines)


def throughput_table(loads: list[dict]) -> str:
    lines = [["Load", "System", "Records/s", "Quipu / this", "CPU s/GB", "Memory, MiB", "Generator"]]
    for load in loads:
        quipu = next(iter(load["sides"].values()))
        for name, side in load["sides"].items():
            ratios = [ours / theirs for ours, theirs in zip(values(quipu, "rate"), values(side, "rate"))]
            ratio = "" if side is quipu else spread(ratios, 2)
            costs = cells(side, "cpu_seconds_per_gb", "memory_mib")
            lines.append([load["title"], name, *cells(side, "rate"), ratio, *costs, side["generator"]])
    return markdown(lines)


def latency_table(loads: list[dict]) -> str:
    lines = [["Load", "System", "Offered, records/s", "Achieved, records/s", "p50, ms", "p99, ms", "p99.9, ms"]]
    for load in loads:
        for name, side in load["sides"].items():
            lines.append([load["title"], name, f"{load['offered']:,}", *cells(side, "rate", "p50", "p99", "p99.9")])
    return markdown(lines)


class Results:
    """The files are written after each run, so that an interruption loses only the run in progress."""

    def __init__(self, directory: Path, options: dict, notes: list[str]):
        self.directory = directory
        self.options = options
        self.notes = notes
        self.loads = []

    def add_note(self, note: str) -> None:
        self.notes.append(note)
        self.save()

    def add_load(self, name: str, title: str, offered: int | None) -> None:
        self.loads.append({"name": name, "title": title, "offered": offered, "sides": {}})

    def add_side(self, side: str, system: str, generator: str) -> None:
        """It belongs to the latest load. The first side of a load is Quipu."""
        self.loads[-1]["sides"][side] = {"system": system, "generator": generator, "runs": []}

    def add_run(self, side: str, figures: Figures) -> None:
        self.loads[-1]["sides"][side]["runs"].append(figures)
        self.save()

    def measured_loads(self) -> list[dict]:
        return [load for load in self.loads if any(it["runs"] for it in load["sides"].values())]

    def rate_of_quipu(self, name: str) -> float:
        (load,) = (it for it in self.loads if it["name"] == name)
        quipu = next(iter(load["sides"].values()))
        return median(values(quipu, "rate"))

    def text(self) -> str:
        throughput = throughput_table([it for it in self.measured_loads() if not it["offered"]])
        latency = latency_table([it for it in self.measured_loads() if it["offered"]])
        notes = "".join(f"{it}\n" for it in self.notes)
        return "\n".join(it for it in (throughput, latency, notes) if it)

    def save(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        document = {"options": self.options, "notes": self.notes, "loads": self.measured_loads()}
        (self.directory / "results.json").write_text(json.dumps(document, indent=2))
        (self.directory / "table.md").write_text(self.text(), encoding="utf-8")
