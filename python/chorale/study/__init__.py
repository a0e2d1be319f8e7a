"""The parts of `chorale study`, which compares training methods at equal time."""
