"""The benchmarks. `scripts/bench` runs this package, and docs/development/benchmarks.md describes the method."""
