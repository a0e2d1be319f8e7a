"""The parts of bits.py. Each has its table's SECTION and KIND, cases(), measure() and table()."""
