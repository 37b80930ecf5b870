"""The training load for profile-guided optimization. `scripts/optimize` runs it on the instrumented services.

The compiler optimizes for speed the code that makes up 99% of a program's counted blocks, and for size the code that
never ran. The loads therefore cover every protocol, and no load may dominate its service. Their sizes are operation
counts, so that the profile depends little on the speed of the machine.

The benchmarks must measure loads that were not in the training, so this package uses none of their load generators.
"""
