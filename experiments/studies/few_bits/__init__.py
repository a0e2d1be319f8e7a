"""The parts of bits.py. Each has the SECTION of its table, cases(), measure() and table()."""
