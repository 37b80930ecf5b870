"""Draws one bar chart per service from the reports of `scripts/bench SERVICE --save REPORT`.

Several reports of one service are combined. Each panel comes from a single report, because results of different
runs are not comparable; if several reports contain the same panel, the last one is used.
"""

import argparse
import json
import sys
from pathlib import Path

from qa.charts.draw import draw
from qa.charts.panels import SERVICES, Panel

IMAGES = Path(__file__).resolve().parents[3] / "docs" / "images"


def read(path: Path) -> tuple[str, list[Panel]]:
    """Returns the service of a report and its panels. Exits if the file is not a complete report."""
    try:
        report = json.loads(path.read_bytes())
        service = report["service"]
        panels = list(SERVICES[service](report))
    except OSError as error:
        sys.exit(f"error: cannot read {path}: {error.strerror}")
    except (ValueError, KeyError, TypeError) as error:
        sys.exit(f"error: {path} is not a report of `scripts/bench SERVICE --save` ({type(error).__name__}: {error})")
    for failure in report.get("failures", []):
        print(f"warning: {path} is incomplete: {failure}", file=sys.stderr)
    return service, panels


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-charts", description=__doc__)
    parser.add_argument("reports", nargs="+", type=Path, metavar="REPORT", help="JSON report of one benchmark")
    parser.add_argument("--directory", type=Path, default=IMAGES, help="output directory (default: docs/images)")
    parser.add_argument("--format", choices=["svg", "png"], default="svg", help="image format (default: svg)")
    arguments = parser.parse_args()

    charts: dict[str, dict[str, Panel]] = {}
    for path in arguments.reports:
        service, panels = read(path)
        charts.setdefault(service, {}).update((panel.title, panel) for panel in panels)
    for service, chart in charts.items():
        if not chart:
            sys.exit(f"error: the {service} reports contain no throughput results; run a part that compares systems")
    for service, chart in charts.items():
        image = arguments.directory / f"bench-{service}.{arguments.format}"
        try:
            arguments.directory.mkdir(parents=True, exist_ok=True)
            draw(service, list(chart.values()), image)
        except OSError as error:
            sys.exit(f"error: cannot write {image}: {error.strerror}")
        print(image)


if __name__ == "__main__":
    main()
