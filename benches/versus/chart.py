"""Draws the results of versus.py: `chart.py results.json chart.png`. The image can also be SVG or PDF."""

import json
import sys
from pathlib import Path

from matplotlib.figure import Figure


def draw(rows: list[dict], notes: list[str], path: Path) -> None:
    """Each load has its own scale, because reading is many times faster than publishing."""
    chart = Figure(figsize=(9, 1.5 + 0.85 * len(rows)), layout="constrained")
    chart.suptitle("Records per second, with a separate scale for each load", weight="bold")
    chart.supxlabel("\n".join(notes), size="small")
    for axes, row in zip(chart.subplots(len(rows), squeeze=False).flat, rows):
        for name, side, color in [("Quipu", row["quipu"], "tab:blue"), (row["peer"]["name"], row["peer"], "silver")]:
            label = f"{name}, {'flushes' if side['flushes'] else 'does not flush'}"
            whisker = [[side["median"] - side["min"]], [side["max"] - side["median"]]]
            bar = axes.barh(label, side["median"], xerr=whisker, color=color, capsize=3)
            axes.bar_label(bar, [f"{side['median']:,.0f}"], padding=5)
        axes.set_title(f"{row['load']}: ratio {row['ratio']['median']:.2f}", loc="left", size="medium", weight="bold")
        axes.set(xticks=[], xmargin=0.12, frame_on=False)
        axes.invert_yaxis()
    chart.savefig(path, dpi=120)


if __name__ == "__main__":
    source, target = map(Path, sys.argv[1:])
    results = json.loads(source.read_text())
    draw(results["rows"], results["notes"], target)
