"""The benchmark of clients beside a slow, partitioned or restarted node. docs/benchmarks.md has its method."""
