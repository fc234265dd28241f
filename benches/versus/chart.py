"""Draws the results of versus.py: `python3 benches/versus/chart.py DIRECTORY…`.

It combines the `results.json` of all directories, and writes `throughput.png` and `latency.png` to the first.
"""

import json
import sys
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1] / "tests/kafka"))
import install

install.activate(HERE / "requirements.txt")
from matplotlib.figure import Figure
from matplotlib.ticker import NullLocator

WIDTH_INCHES = 9
DOTS_PER_INCH = 120
COLORS = {"Quipu": "#1f6fb4", "Quipu's native port": "#8fbbe0"}
PEER_COLOR = "#8a8a8a"
# Kafka's tool reports whole milliseconds, and a logarithmic axis has no place for 0.
BELOW_ONE_MS = 0.5


def color_of(side: dict) -> str:
    return COLORS.get(side["system"], PEER_COLOR)


def summary(side: dict, figure: str) -> tuple[float, float, float]:
    """The median, the lowest and the highest."""
    values = [run[figure] for run in side["runs"]]
    return median(values), min(values), max(values)


def new_chart(title: str, notes: list[str], height_inches: float) -> Figure:
    chart = Figure(figsize=(WIDTH_INCHES, height_inches + 0.15 * len(notes)), layout="constrained")
    chart.suptitle(title, weight="bold")
    chart.supxlabel("\n".join(notes), size="small", color="dimgray")
    return chart


def draw_rates(axes, load: dict) -> None:
    for name, side in load["sides"].items():
        rate, low, high = summary(side, "rate")
        whisker = [[rate - low], [high - rate]]
        bar = axes.barh(name, rate, xerr=whisker, color=color_of(side), capsize=3, error_kw={"linewidth": 1})
        axes.bar_label(bar, [f"{round(rate, -2):,.0f}"], padding=5)

    axes.set_title(load["title"], loc="left", size="medium", weight="bold")
    axes.set(xticks=[], xmargin=0.12, frame_on=False)
    axes.tick_params(length=0)
    axes.invert_yaxis()


def throughput_chart(loads: list[dict], notes: list[str]) -> Figure:
    """Each load has its own scale, because reading is many times faster than writing."""
    bars = [len(it["sides"]) for it in loads]
    height = 0.6 + 0.4 * len(loads) + 0.27 * sum(bars)
    chart = new_chart("Records per second, with a separate scale for each load", notes, height)
    for axes, load in zip(chart.subplots(len(loads), squeeze=False, height_ratios=bars).flat, loads):
        draw_rates(axes, load)
    return chart


def draw_latencies(axes, loads: list[dict], name: str, percentile: str) -> None:
    """One system's line. Of the systems at one rate, the slowest has its figure above its point."""
    loads = [it for it in loads if name in it["sides"]]
    color = color_of(loads[0]["sides"][name])
    rates, medians = [], []
    for load in loads:
        latency, low, high = (max(it, BELOW_ONE_MS) for it in summary(load["sides"][name], percentile))
        rates.append(load["offered"])
        medians.append(latency)
        axes.vlines(load["offered"], low, high, color=color, linewidth=5, alpha=0.3)

        is_slowest = name == max(load["sides"], key=lambda it: summary(load["sides"][it], percentile)[0])
        text = "<1" if latency == BELOW_ONE_MS else f"{latency:,g}"
        place = {"xytext": (-6, 6) if is_slowest else (6, -13), "ha": "right" if is_slowest else "left"}
        axes.annotate(text, (load["offered"], latency), textcoords="offset points", color=color, **place)
    axes.plot(rates, medians, marker="o", color=color, label=name)


def latency_chart(loads: list[dict], notes: list[str]) -> Figure:
    chart = new_chart("Time until a record is acknowledged, by load", notes, 4.2)
    rates = [it["offered"] for it in loads]
    left, right = chart.subplots(1, 2, sharey=True)
    for axes, percentile, title in [(left, "p50", "Median"), (right, "p99", "99th percentile")]:
        for name in loads[0]["sides"]:
            draw_latencies(axes, loads, name, percentile)
        axes.set_title(title, size="medium", weight="bold")
        axes.set(yscale="log", xlabel="records per second", xmargin=0.15, ymargin=0.15)
        axes.set_xticks(rates, [f"{it:,}" for it in rates])
        axes.yaxis.set_major_formatter("{x:,g}")
        axes.yaxis.set_minor_locator(NullLocator())
        axes.grid(axis="y", color="gainsboro")
        axes.spines[["top", "right"]].set_visible(False)

    left.set_ylabel("milliseconds")
    left.legend(loc="upper left", frameon=False)
    return chart


def main(directories: list[Path]) -> None:
    documents = [json.loads((it / "results.json").read_text()) for it in directories]
    for load in (load for it in documents for load in it["loads"]):
        # An interruption can leave a side without a run.
        load["sides"] = {name: side for name, side in load["sides"].items() if side["runs"]}

    charts = [("throughput.png", throughput_chart, False), ("latency.png", latency_chart, True)]
    for file, draw, has_fixed_rate in charts:
        loads, notes = [], []
        for document in documents:
            matching = [it for it in document["loads"] if bool(it["offered"]) == has_fixed_rate]
            loads += matching
            notes += [it for it in document["notes"] if matching and it not in notes]
        if loads:
            draw(loads, notes).savefig(directories[0] / file, dpi=DOTS_PER_INCH)


if __name__ == "__main__":
    main([Path(it) for it in sys.argv[1:]])
