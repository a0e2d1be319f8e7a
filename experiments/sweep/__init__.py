"""`chorale sweep`: runs each algorithm at each worker count in each mode. See docs/sweep.md."""
