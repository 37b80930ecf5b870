"""Compares the two outcomes of a dimension, and formats the comparison as rows of a Markdown table."""

from dataclasses import dataclass

from qa.growth.cost import MAX_GROWTH, Resource, growth
from qa.growth.run import Dimension, Outcome

HEADER = "| Dimension | Operation | Resource | Usual size | Ten times | Growth |\n| --- | --- | --- | --- | --- | --- |"


@dataclass
class Comparison:
    rows: list[str]
    failures: list[str]


def compare(dimension: Dimension, usual: Outcome, large: Outcome) -> Comparison:
    rows = [f"| {dimension.name} | | {dimension.unit} | {usual.size:,} | {large.size:,} | |"]
    failures = []
    for outcome in (usual, large):
        if outcome.fault is not None:
            failures.append(f"{dimension.name}, {outcome.size:,} {dimension.unit}: {outcome.fault}")
    # After a fault, one outcome lacks its last costs.
    for usual_cost, large_cost in zip(usual.costs, large.costs, strict=not failures):
        operation = usual_cost.operation
        resource = usual_cost.resource.value
        if usual_cost.resource is Resource.RELATIVE_CPU:
            # The cost is a ratio already, which its workload checks.
            rows.append(f"| | {operation} | {resource} | {usual_cost} | {large_cost} | |")
            continue
        factor = growth(usual_cost, large_cost)
        has_failed = factor > MAX_GROWTH
        shown_factor = "too small to compare" if usual_cost.is_noise and not has_failed else f"{factor:.2f}"
        rows.append(f"| | {operation} | {resource} | {usual_cost} | {large_cost} | {shown_factor} |")
        if has_failed:
            failures.append(f"{dimension.name}, {operation}: {resource} grew from {usual_cost} to {large_cost}")
    for usual_cost in usual.costs[len(large.costs) :]:
        rows.append(f"| | {usual_cost.operation} | {usual_cost.resource.value} | {usual_cost} | failed | |")
    for large_cost in large.costs[len(usual.costs) :]:
        rows.append(f"| | {large_cost.operation} | {large_cost.resource.value} | failed | {large_cost} | |")
    return Comparison(rows, failures)
