"""Renders panels of horizontal bars. The same panels always give the same file."""

from pathlib import Path

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.patches import Patch

from qa.charts.panels import Kind, Panel, count

# The fills also differ in lightness, so they do not depend on color vision.
FILLS = {Kind.QUARTET: "#0b5cad", Kind.PEER: "#8c959f", Kind.WEAKER: "#f5cf8e"}
# An opaque background keeps the text legible on both light and dark pages.
BACKGROUND = "#ffffff"
TEXT = "#1f2328"
# Layout, in inches.
WIDTH = 8.0
MARGIN = 0.15
LABEL_WIDTH = 3.5
VALUE_WIDTH = 0.8
HEADER_HEIGHT = 0.4
TITLE_HEIGHT = 0.42
BAR_HEIGHT = 0.21


def draw(service: str, panels: list[Panel], image: Path) -> None:
    """Writes the chart in the format that the suffix of `image` names."""
    matplotlib.rcdefaults()
    # Text stays text, which keeps the file small. The salt fixes the element IDs.
    matplotlib.rcParams["svg.fonttype"] = "none"
    matplotlib.rcParams["svg.hashsalt"] = service
    matplotlib.rcParams["font.sans-serif"] = ["DejaVu Sans", "Arial"]
    matplotlib.rcParams["font.size"] = 9
    matplotlib.rcParams["text.color"] = TEXT

    height = HEADER_HEIGHT + sum(TITLE_HEIGHT + BAR_HEIGHT * len(panel.bars) for panel in panels) + MARGIN
    figure = Figure(figsize=(WIDTH, height), facecolor=BACKGROUND)
    draw_header(figure, service, panels, 1 - HEADER_HEIGHT * 0.6 / height)
    top = height - HEADER_HEIGHT
    for panel in panels:
        top -= TITLE_HEIGHT
        better = "lower" if panel.lower_is_better else "higher"
        title = f"{panel.title} ({panel.unit}, {better} is better)"
        figure.text(MARGIN / WIDTH, (top + 0.08) / height, title, weight="bold")
        bars_height = BAR_HEIGHT * len(panel.bars)
        top -= bars_height
        bars_width = WIDTH - LABEL_WIDTH - VALUE_WIDTH
        draw_bars(figure.add_axes((LABEL_WIDTH / WIDTH, top / height, bars_width / WIDTH, bars_height / height)), panel)
    figure.savefig(image, metadata={"Date": None, "Creator": None})


def draw_header(figure: Figure, service: str, panels: list[Panel], y: float) -> None:
    bars = [bar for panel in panels for bar in panel.bars]
    fewest, most = min(bar.runs for bar in bars), max(bar.runs for bar in bars)
    runs = count(most, "run") if fewest == most else f"{fewest} to {most} runs"
    figure.text(MARGIN / WIDTH, y, f"{service.capitalize()}: medians of {runs}", size=11, weight="bold", va="center")
    kinds = [kind for kind in Kind if any(bar.kind is kind for bar in bars)]
    handles = [Patch(color=FILLS[kind], label=kind.value) for kind in kinds]
    figure.legend(
        handles=handles,
        loc="center right",
        bbox_to_anchor=(1, y),
        ncols=len(handles),
        frameon=False,
        handlelength=1,
        columnspacing=1,
    )


def draw_bars(axes: Axes, panel: Panel) -> None:
    """Draws the bars from zero on a linear scale, with the best result first."""
    bars = sorted(panel.bars, key=lambda bar: bar.value, reverse=not panel.lower_is_better)
    values = [bar.value for bar in bars]
    drawn = axes.barh(range(len(bars)), values, height=0.75, color=[FILLS[bar.kind] for bar in bars])
    axes.bar_label(drawn, [f"{value:,.0f}" if value >= 100 else f"{value:.1f}" for value in values], padding=4)
    for position, bar in enumerate(bars):
        axes.annotate(bar.label, (0, position), (-6, 0), textcoords="offset points", ha="right", va="center")
    axes.set_xlim(0, max(values) or 1)
    axes.set_ylim(len(bars) - 0.5, -0.5)
    axes.set_axis_off()
