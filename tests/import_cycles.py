"""Part of `make lint`: fail if modules import each other, even indirectly or inside a function.

Import Linter's contract `acyclic_siblings` would also refuse packages that use different modules of each other.
"""

import sys
from graphlib import CycleError, TopologicalSorter

import grimp

if __name__ == "__main__":
    graph = grimp.build_graph("deadletters", "queues", cache_dir=None)
    try:
        TopologicalSorter({name: graph.find_modules_that_directly_import(name) for name in graph.modules}).prepare()
    except CycleError as error:
        sys.exit(f"Import cycle: {' imports '.join(error.args[1])}")
