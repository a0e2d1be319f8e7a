"""The tests of chorale study."""
