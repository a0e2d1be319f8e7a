"""The runner of experiments, and the parts of `chorale study`."""
