"""What the Python tiers and the benchmarks share. Standard library only.

A directory of scripts has a symbolic link `lib` to this one, so its scripts import it under any interpreter.
"""
